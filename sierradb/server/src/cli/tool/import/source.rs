//! Reads the input of an import from a file or from stdin.

use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use bytes::BytesMut;
use sierradb_io::{DiskError, File, Io, OpenOptions};

use crate::cli::tool::import::InputError;
use crate::limits::IMPORT_READ_BYTES;

/// What the system says of a pipe that is read like a file.
const ILLEGAL_SEEK: i32 = 29;

/// Where bytes come from.
pub(in crate::cli::tool) struct Source {
    pub(super) name: String,
    from: Origin,
    /// Bytes read so far.
    pub(super) position: u64,
    /// Bytes of the file; 0 if nobody knows.
    pub(in crate::cli::tool) len: u64,
}

enum Origin {
    Stdin,
    File(Arc<dyn File>),
}

impl Source {
    /// Opens the file of that name; `-` is stdin.
    ///
    /// # Errors
    /// With what the system says.
    pub(in crate::cli::tool) async fn open(io: &Io, name: &str) -> Result<Self, InputError> {
        if name == "-" {
            return Ok(Self { name: "stdin".to_owned(), from: Origin::Stdin, position: 0, len: 0 });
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
        // A folder can be opened, but not read: that is told before a server is asked for.
        file.read_at(BytesMut::zeroed(1), 0).await.1.map_err(fault)?;
        Ok(Self { name: name.to_owned(), from: Origin::File(file), position: 0, len })
    }

    /// Whether a read may wait for somebody.
    pub(super) fn is_live(&self) -> bool {
        matches!(self.from, Origin::Stdin)
    }

    /// The next bytes; none at the end. It may wait for as long as whoever writes to stdin takes.
    pub(super) async fn read(&mut self) -> Result<BytesMut, InputError> {
        let mut buffer = BytesMut::zeroed(IMPORT_READ_BYTES);
        let count = match &self.from {
            Origin::Stdin => std::io::stdin().lock().read(&mut buffer).map_err(|error| {
                InputError::File { file: self.name.clone(), cause: error.to_string() }
            })?,
            Origin::File(file) => {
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
