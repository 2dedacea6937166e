//! The input of an import, which is read twice: a file, or a copy of stdin.

use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use bytes::BytesMut;
use sierradb_io::{DiskError, File, Io, OpenOptions};

use crate::base::limits::IMPORT_READ_BYTES;
use crate::cli::tool::import::InputError;
use crate::cli::tool::import::spool::Spool;

/// `ESPIPE`, the errno of a positioned read from a pipe.
const ILLEGAL_SEEK: i32 = 29;

#[derive(Clone)]
pub(super) struct Source {
    pub(super) name: String,
    from: SourceKind,
    /// Bytes read so far.
    pub(super) position: u64,
    /// The size of the input when it was opened. Bytes that are appended later would be unchecked, and are not read.
    pub(super) len: u64,
}

#[derive(Clone)]
enum SourceKind {
    Stdin(Arc<Spool>),
    File(Arc<dyn File>),
}

impl Source {
    pub(super) async fn open(io: &Io, name: &str) -> Result<Self, InputError> {
        if name == "-" {
            return Self::copy_stdin(io).await;
        }
        let fault = |error: DiskError| match error.errno {
            Some(ILLEGAL_SEEK) => {
                let cause =
                    "this is a pipe: send it to the stdin of `sierradb import -`".to_owned();
                InputError::File { file: name.to_owned(), cause }
            }
            _ => error.into(),
        };
        let file = io.disk().open(Path::new(name), OpenOptions::READ).await.map_err(fault)?;
        let len = file.len().await.map_err(fault)?;
        // A directory can be opened but not read. Detect that before connecting to the server.
        file.read_at(BytesMut::zeroed(1), 0).await.1.map_err(fault)?;
        Ok(Self { name: name.to_owned(), from: SourceKind::File(file), position: 0, len })
    }

    async fn copy_stdin(io: &Io) -> Result<Self, InputError> {
        let (name, mut spool, mut chunk) = ("stdin".to_owned(), Spool::new(io), Vec::new());
        loop {
            chunk.clear();
            let read = std::io::stdin().take(IMPORT_READ_BYTES as u64).read_to_end(&mut chunk);
            read.map_err(|error| InputError::File {
                file: name.clone(),
                cause: error.to_string(),
            })?;
            spool.append(&chunk).await?;
            if chunk.len() < IMPORT_READ_BYTES {
                return Ok(Self {
                    name,
                    len: spool.len,
                    from: SourceKind::Stdin(Arc::new(spool)),
                    position: 0,
                });
            }
        }
    }

    /// Reads the next chunk, which is empty at the end of the input.
    pub(super) async fn read(&mut self) -> Result<BytesMut, InputError> {
        let left = usize::try_from(self.len - self.position).unwrap_or(usize::MAX);
        let len = left.min(IMPORT_READ_BYTES);
        let chunk = match &self.from {
            _ if len == 0 => return Ok(BytesMut::new()),
            SourceKind::Stdin(spool) => spool.read(self.position, len).await?,
            SourceKind::File(file) => {
                let (mut bytes, read) = file.read_at(BytesMut::zeroed(len), self.position).await;
                bytes.truncate(read?);
                bytes
            }
        };
        if chunk.is_empty() {
            let cause = "the file has become shorter; wait until it is complete".to_owned();
            return Err(InputError::File { file: self.name.clone(), cause });
        }
        self.position += chunk.len() as u64;
        Ok(chunk)
    }
}
