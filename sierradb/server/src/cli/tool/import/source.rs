//! Reads the input of an import from a file or from stdin.

use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use bytes::BytesMut;
use sierradb_io::{DiskError, File, Io, OpenOptions};

use crate::base::limits::IMPORT_READ_BYTES;
use crate::cli::tool::import::InputError;

/// `ESPIPE`, the errno of a positioned read from a pipe.
const ILLEGAL_SEEK: i32 = 29;

pub(in crate::cli::tool) struct Source {
    pub(super) name: String,
    from: SourceKind,
    /// Bytes read so far.
    pub(super) position: u64,
    /// The size of the file in bytes; 0 if unknown.
    pub(in crate::cli::tool) len: u64,
}

enum SourceKind {
    Stdin,
    File(Arc<dyn File>),
}

impl Source {
    pub(in crate::cli::tool) async fn open(io: &Io, name: &str) -> Result<Self, InputError> {
        if name == "-" {
            let name = "stdin".to_owned();
            return Ok(Self { name, from: SourceKind::Stdin, position: 0, len: 0 });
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

    /// Returns whether the input is stdin, where a read can block on the producer.
    pub(super) fn is_stdin(&self) -> bool {
        matches!(self.from, SourceKind::Stdin)
    }

    /// Reads the next chunk, which is empty at the end of the input. On stdin it can block indefinitely.
    pub(super) async fn read(&mut self) -> Result<BytesMut, InputError> {
        let mut buffer = BytesMut::zeroed(IMPORT_READ_BYTES);
        let count = match &self.from {
            SourceKind::Stdin => std::io::stdin().lock().read(&mut buffer).map_err(|error| {
                InputError::File { file: self.name.clone(), cause: error.to_string() }
            })?,
            SourceKind::File(file) => {
                let (bytes, read) = file.read_at(buffer, self.position).await;
                buffer = bytes;
                read?
            }
        };
        buffer.truncate(count);
        self.position += u64::try_from(count).unwrap_or(0);
        Ok(buffer)
    }
}
