//! Collects the members of a debug bundle and writes the archive.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::Write;
use std::path::{Path, PathBuf};

use bytes::BytesMut;
use serde_json::{Value as Json, json};
use sierradb::internal::export::{Export, ExportDepth, ExportOptions, Filler};
use sierradb::{VerifyDepth, VerifyOptions, verify};
use sierradb_io::{DiskError, Io, OpenOptions};
use sierradb_net::RespError;

use super::archive::{Archive, ArchiveError};
use super::args::{BundleArgs, BundleData, Redaction, value_name};
use super::contents::BundleContents;
use super::machine::describe;
use super::server_state::{ServerState, fetch_state};
use crate::base::config::{self, Config, ValueKind, keys};
use crate::base::debug::op_log::{OPS_FORMAT, OPS_LOG_NAME};
use crate::base::debug::{EVENTS_LOG_NAME, ring};
use crate::base::limits::{BUNDLE_REPLY_TIMEOUT, DEBUG_FLUSH_DELAY, MAX_HASHED_BYTES};
use crate::base::path_checks;
use crate::cli::flags::ServeFlags;
use crate::cli::offline::{ProgressLine, as_json};
use crate::cli::output::{EXIT_OK, fail, stderr, stdout};
use crate::cli::tool::ServerArgs;

/// The placeholder `users.acl` for the bundle of a database that stores its users in the log. The bundle redacts those
/// log records, so without this file a server would refuse to start on the bundled data.
const USERS_PLACEHOLDER: &str =
    "# A debug bundle contains no users. This file lets a server start on its data without them.\n";

/// Writes a bundle and prints what was included and left out. Returns the exit code: 0 written, 3 failed.
///
/// # Errors
/// Fails if stdout cannot be written.
pub async fn run_debug_bundle(io: &Io, args: &BundleArgs) -> std::io::Result<u8> {
    if args.redact == Redaction::Names {
        return fail(
            "--redact names is not implemented: use payloads (stream ids and event names stay readable) or none",
        );
    }
    match path_checks::check(io, "--out", Path::new(&args.out), &[]).await {
        Ok(None) => {}
        Ok(Some(warning)) => writeln!(stderr(), "warning: {warning}")?,
        Err(error) => return fail(error),
    }
    match write_bundle(io, args).await {
        Ok((list, len)) => {
            let mut out = stdout();
            write!(out, "{list}")?;
            writeln!(
                out,
                "wrote {} ({len} bytes); review its contents before you share it",
                args.out
            )?;
            Ok(EXIT_OK)
        }
        Err(error) => fail(error),
    }
}

async fn write_bundle(io: &Io, args: &BundleArgs) -> Result<(String, u64), ArchiveError> {
    let dir = PathBuf::from(&args.dir);
    // Check the directory first, so that a wrong path leaves no archive behind.
    io.disk().list(&dir).await.map_err(ArchiveError::Directory)?;
    let archive = Archive::create(io, Path::new(&args.out)).await?;
    let packed = fill_archive(io, args, dir, archive).await;
    if packed.is_err() {
        // Remove the partial archive. The original error is reported even if the removal fails.
        drop(io.disk().remove(Path::new(&args.out)).await);
    }
    packed
}

async fn fill_archive(
    io: &Io,
    args: &BundleArgs,
    dir: PathBuf,
    archive: Archive,
) -> Result<(String, u64), ArchiveError> {
    let filler = (args.redact == Redaction::Payloads).then(|| {
        let mut key = [0; 8];
        io.entropy().fill_secret(&mut key);
        Filler::new(u64::from_le_bytes(key))
    });
    let mut bundle = Bundle {
        io,
        args,
        dir,
        filler,
        contents: BundleContents::new(archive),
        progress: ProgressLine::new(),
        node_count: 1,
        node_index: 0,
    };
    let is_served = bundle.add_server_state().await?;
    bundle.add_debug_logs().await?;
    bundle.add_log().await?;
    bundle.add_data().await?;
    // Run `verify` last, because it locks the data directory, and a server that starts during that time would fail.
    bundle.add_verify_report().await?;
    bundle.progress.clear();
    let mut about = describe(io, &bundle.dir, config::detect_machine().cores).await;
    if let Some(about) = about.as_object_mut() {
        about.extend([
            ("created_us".to_owned(), Json::from(io.clock().wall_ns() / 1000)),
            ("data".to_owned(), value_name(&args.data).into()),
            ("redaction".to_owned(), value_name(&args.redact).into()),
            ("served".to_owned(), is_served.into()),
            ("node_count".to_owned(), bundle.node_count.into()),
            ("node_index".to_owned(), bundle.node_index.into()),
        ]);
    }
    let list = bundle.contents.list.clone();
    Ok((list, bundle.contents.finish(about).await?))
}

struct Bundle<'a> {
    io: &'a Io,
    args: &'a BundleArgs,
    dir: PathBuf,
    filler: Option<Filler>,
    contents: BundleContents,
    progress: ProgressLine,
    /// The number of nodes in the server's cluster, according to its settings.
    node_count: u64,
    node_index: u64,
}

impl Bundle<'_> {
    /// Adds the server's settings and `INFO`, or only the configured settings if it does not respond. Returns whether
    /// the server responded.
    async fn add_server_state(&mut self) -> Result<bool, ArchiveError> {
        let flags = ServeFlags {
            dir: Some(self.args.dir.clone()),
            config: self.args.config.clone(),
            ..ServeFlags::default()
        };
        let own = config::collect_sources(flags.config.as_deref(), flags.settings())
            .and_then(|sources| config::load(&sources))
            .and_then(config::read_secret_files)
            .and_then(|loaded| config::check(loaded, &config::detect_machine()));
        let answers = match self.query_server(own.as_ref().ok()).await {
            Ok(answers) => Some(answers),
            Err(cause) => {
                self.contents.record_omission("info.txt", &cause);
                None
            }
        };
        let settings = match (&answers, own) {
            (Some(answers), _) => Some(answers.config.clone()),
            (None, Ok(own)) => {
                Some(own.shown.into_iter().map(|(name, value)| (name.to_owned(), value)).collect())
            }
            (None, Err(error)) => {
                self.contents.record_error("config.toml", &error);
                None
            }
        };
        if let Some(settings) = settings {
            let number = |name: &str| settings.get(name).and_then(|it| it.parse().ok());
            self.node_count = number("node.count").unwrap_or(1);
            self.node_index = number("node.index").unwrap_or(0);
            self.contents.add("config.toml", as_toml(&settings).as_bytes()).await?;
        }
        if let Some(answers) = &answers {
            self.contents.add("info.txt", answers.info.as_bytes()).await?;
        }
        Ok(answers.is_some())
    }

    /// Fetches `INFO` and the settings, and checks that the server uses this data directory.
    async fn query_server(&self, own: Option<&Config>) -> Result<ServerState, String> {
        let network = own.map(|own| &own.network);
        let (host, port) = match (&self.args.server, network) {
            (Some(address), _) => sierradb_net::split_address(address)
                .ok_or_else(|| format!("--server {address} is not host:port"))?,
            (None, Some(network)) => (network.client_host.as_str(), network.client_port),
            (None, None) => {
                return Err(
                    "failed to read the configuration; specify the server with --server".to_owned()
                );
            }
        };
        let host = if matches!(host, "0.0.0.0" | "::") { "localhost" } else { host };
        let address =
            if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        let password = own.and_then(|own| own.password.clone());
        let server = ServerArgs { server: Some(address), password, ..ServerArgs::default() };
        let answers = fetch_state(self.io, &server).await.map_err(|error| match error {
            // Replace the default error message, which suggests `--password`. This command has no such flag.
            RespError::PasswordMissing { address } | RespError::PasswordWrong { address } => {
                format!("failed to log in to {address}: specify the server's configuration with --config, or set SIERRA_AUTH_PASSWORD")
            }
            error => format!("{error}; if the server is running at another address, use --server"),
        })?;
        let run_id = answers.info.lines().find_map(|line| line.strip_prefix("run_id:"));
        let until = self.io.clock().now() + BUNDLE_REPLY_TIMEOUT;
        while self.io.clock().now() < until {
            // Wait before looking for the server's start event, because the server buffers its debug log briefly before
            // writing it to disk.
            self.io.sleep(DEBUG_FLUSH_DELAY * 2).await;
            let started = self.last_run_id().await;
            if started.is_some() && started.as_deref() == run_id {
                return Ok(answers);
            }
        }
        Err(format!(
            "the server at {host}:{port} uses a different data directory; specify the right server with --server"
        ))
    }

    async fn last_run_id(&self) -> Option<String> {
        let events = ring::read(self.io, &self.dir, EVENTS_LOG_NAME).await.ok()?;
        let is_start = |line: &Json| line.get("event").is_some_and(|event| event == "start");
        let start = events.lines().filter(is_start).last()?;
        start.get("run_id").and_then(Json::as_str).map(ToOwned::to_owned)
    }

    async fn add_debug_logs(&mut self) -> Result<(), ArchiveError> {
        for (name, format) in [(EVENTS_LOG_NAME, ring::FORMAT), (OPS_LOG_NAME, OPS_FORMAT)] {
            let member = format!("{name}.jsonl");
            let recorded = match ring::read(self.io, &self.dir, name).await {
                Ok(recorded) => recorded,
                Err(error) => {
                    self.contents.record_error(&member, &error);
                    continue;
                }
            };
            let mut text = format!("{}\n", json!({ "format": format }));
            for mut line in recorded.lines() {
                if let Some(filler) = &self.filler {
                    replace_hashes(&mut line, filler);
                }
                // Writing into a String cannot fail.
                writeln!(text, "{line}").unwrap_or_default();
            }
            self.contents.add(&member, text.as_bytes()).await?;
        }
        Ok(())
    }

    async fn add_log(&mut self) -> Result<(), ArchiveError> {
        let Some(path) = &self.args.log_file else { return Ok(()) };
        match read_file_tail(self.io, Path::new(path), self.args.log.0).await {
            Ok(text) => self.contents.add("log.txt", &text).await,
            Err(error) => {
                self.contents.record_error("log.txt", &error);
                Ok(())
            }
        }
    }

    async fn add_data(&mut self) -> Result<(), ArchiveError> {
        let depth = match self.args.data {
            BundleData::Meta => ExportDepth::Meta,
            BundleData::Tail => ExportDepth::Tail,
            BundleData::Full => ExportDepth::Full,
        };
        let options = ExportOptions { depth, filler: self.filler };
        let (mut export, unread) = Export::open(self.io, &self.dir, options).await?;
        for error in unread {
            self.contents.record_error("a directory", &error);
        }
        loop {
            match export.next().await {
                Ok(Some(part)) => {
                    self.progress.redraw(&format!("{}: {} MiB", part.file, part.len >> 20));
                    self.contents.add_part(&part, &mut export).await?;
                }
                Ok(None) => break,
                Err(error) => self.contents.record_error(&format!("data/{}", error.file), &error),
            }
        }
        if export.has_shared_users() {
            self.contents.add_data_file("users.acl", USERS_PLACEHOLDER.as_bytes()).await?;
        }
        Ok(())
    }

    /// Adds the `verify` report to the bundle. The check is a full one if the bundle includes all data, and a quick one
    /// otherwise.
    async fn add_verify_report(&mut self) -> Result<(), ArchiveError> {
        let depth = match self.args.data {
            BundleData::Meta | BundleData::Tail => VerifyDepth::Quick,
            BundleData::Full => VerifyDepth::Full,
        };
        let options = VerifyOptions { bucket_id: None, depth };
        let progress = &mut self.progress;
        match verify(self.io, &self.dir, options, &mut |at| progress.show(at)).await {
            Ok(report) => {
                let text = format!("{:#}\n", as_json(&report));
                self.contents.add("verify.json", text.as_bytes()).await
            }
            Err(error) => {
                self.contents.record_error("verify.json", &error);
                Ok(())
            }
        }
    }
}

/// Replaces the hashes in a request log line with the hashes of the filler bytes that redaction substitutes, so that the
/// logged requests still match the redacted events.
fn replace_hashes(line: &mut Json, filler: &Filler) {
    // Lines with `events` were written by 0.6.0 or earlier.
    let places = [
        ("args", "xxh3", "len"),
        ("events", "payload_xxh3", "payload_len"),
        ("events", "metadata_xxh3", "metadata_len"),
    ];
    for (list, hash, len) in places {
        let items = line.get_mut(list).and_then(Json::as_array_mut);
        for item in items.into_iter().flatten().filter_map(Json::as_object_mut) {
            let len = item.get(len).and_then(Json::as_u64);
            let len = len
                .and_then(|len| usize::try_from(len).ok())
                .filter(|len| *len <= MAX_HASHED_BYTES);
            let old = item.get(hash).and_then(Json::as_str);
            let old = old.and_then(|hash| u64::from_str_radix(hash, 16).ok());
            let new = len.zip(old).map(|(len, old)| format!("{:016x}", filler.hash_of(old, len)));
            item.insert(hash.to_owned(), new.into());
        }
    }
}

/// Formats settings as a configuration file. Leaves out secrets, and names that exist only for Redis clients.
fn as_toml(settings: &BTreeMap<String, String>) -> String {
    let mut text = String::new();
    for (name, value) in settings {
        let Some(key) = keys::find(name) else { continue };
        let value = match key.kind {
            ValueKind::Secret => continue,
            ValueKind::Number { .. } | ValueKind::Switch => value.clone(),
            ValueKind::Text | ValueKind::Word(_) => Json::from(value.as_str()).to_string(),
            ValueKind::List => {
                let items = value.split(',').filter(|item| !item.is_empty());
                Json::from(items.collect::<Vec<_>>()).to_string()
            }
        };
        // Writing into a String cannot fail.
        writeln!(text, "{name} = {value}").unwrap_or_default();
    }
    text
}

async fn read_file_tail(io: &Io, path: &Path, max_bytes: u64) -> Result<Vec<u8>, DiskError> {
    let file = io.disk().open(path, OpenOptions::READ).await?;
    let len = file.len().await?;
    let taken = len.min(max_bytes);
    let buffer = BytesMut::zeroed(usize::try_from(taken).unwrap_or(usize::MAX));
    let (mut bytes, read) = file.read_at(buffer, len - taken).await;
    bytes.truncate(read?);
    Ok(bytes.to_vec())
}
