//! Adds files to a debug bundle, and builds `bundle.json`, which lists the included files and everything that was left
//! out.

use std::fmt::Write;

use serde_json::{Value as Json, json};
use sierradb::internal::export::{Export, ExportedPart};

use super::archive::{Archive, ArchiveError};

/// Version of the layout of a bundle.
pub(super) const FORMAT: u64 = 1;

pub(super) struct BundleContents {
    archive: Archive,
    parts: Vec<Json>,
    omitted: Vec<Json>,
    /// A human-readable listing, with one line per member.
    pub(super) list: String,
}

impl BundleContents {
    pub(super) fn new(archive: Archive) -> Self {
        Self { archive, parts: Vec::new(), omitted: Vec::new(), list: String::new() }
    }

    /// Adds a file to the archive, and records its length and hash for `bundle.json`.
    pub(super) async fn add(&mut self, name: &str, content: &[u8]) -> Result<(), ArchiveError> {
        let hash = self.archive.add(name, content).await?;
        self.record_member(json!({ "path": name, "len": content.len(), "xxh3": hex(hash) }));
        Ok(())
    }

    /// Adds `content` to the bundle as if it were the complete file at the path `file` in the data directory.
    pub(super) async fn add_data_file(
        &mut self,
        file: &str,
        content: &[u8],
    ) -> Result<(), ArchiveError> {
        let len = u64::try_from(content.len()).unwrap_or(u64::MAX);
        let file = file.to_owned();
        let part = ExportedPart { file, offset: 0, len, file_len: len, is_complete: true };
        let hash = self.archive.add(&member_path(&part), content).await?;
        self.record_part(&part, hash);
        Ok(())
    }

    /// Records that `what` was left out of the bundle, with the error's chain of causes.
    pub(super) fn record_error(&mut self, what: &str, error: &dyn std::error::Error) {
        let causes = std::iter::successors(Some(error), |error| error.source());
        let causes: Vec<String> = causes.map(ToString::to_string).collect();
        self.record_omission(what, &causes.join(": "));
    }

    pub(super) fn record_omission(&mut self, what: &str, cause: &str) {
        self.add_listing_line(&format!("left out {what}: {cause}"));
        self.omitted.push(json!({ "what": what, "cause": cause }));
    }

    /// Adds a part of the data directory, reading its bytes from `export`.
    pub(super) async fn add_part(
        &mut self,
        part: &ExportedPart,
        export: &mut Export,
    ) -> Result<(), ArchiveError> {
        let path = member_path(part);
        self.archive.begin_member(&path, part.len).await?;
        loop {
            match export.read().await {
                Ok(Some(bytes)) => self.archive.write(&bytes).await?,
                Ok(None) => break,
                Err(error) => {
                    self.record_error(&format!("the rest of {path}"), &error);
                    break;
                }
            }
        }
        let hash = self.archive.end_member().await?;
        self.record_part(part, hash);
        Ok(())
    }

    fn record_part(&mut self, part: &ExportedPart, hash: u64) {
        self.record_member(json!({
            "path": member_path(part),
            "len": part.len,
            "xxh3": hex(hash),
            "file": part.file,
            "offset": part.offset,
            "file_len": part.file_len,
            "complete": part.is_complete,
        }));
    }

    /// Adds `bundle.json`, which includes the fields of `about`, and finishes the archive. Returns the archive's length
    /// in bytes.
    pub(super) async fn finish(mut self, mut about: Json) -> Result<u64, ArchiveError> {
        if let Some(about) = about.as_object_mut() {
            about.insert("format".to_owned(), FORMAT.into());
            about.insert("parts".to_owned(), self.parts.into());
            about.insert("unread".to_owned(), self.omitted.into());
        }
        self.archive.add("bundle.json", format!("{about:#}\n").as_bytes()).await?;
        self.archive.finish().await
    }

    fn record_member(&mut self, part: Json) {
        let path = part.get("path").and_then(Json::as_str).unwrap_or_default();
        let len = part.get("len").and_then(Json::as_u64).unwrap_or_default();
        self.add_listing_line(&format!("{len:>12} {path}"));
        self.parts.push(part);
    }

    fn add_listing_line(&mut self, line: &str) {
        // Writing into a String cannot fail.
        writeln!(self.list, "{line}").unwrap_or_default();
    }
}

/// Returns the path in the archive for an exported data file. A partial file gets the suffix `.head` or `.foot`, so
/// that it is not mistaken for the whole file.
fn member_path(part: &ExportedPart) -> String {
    match (part.is_complete, part.offset) {
        (true, _) => format!("data/{}", part.file),
        (false, 0) => format!("data/{}.head", part.file),
        (false, _) => format!("data/{}.foot", part.file),
    }
}

fn hex(hash: u64) -> String {
    format!("{hash:016x}")
}
