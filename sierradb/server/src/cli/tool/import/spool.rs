//! Temporary storage for data that an import reads again: its standard input, and the lines of more streams than fit
//! into memory.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use sierradb_io::{DiskError, File, Io, OpenOptions};

use crate::cli::tool::import::InputError;

/// A larger spool moves into a file. Small imports thus work without a writable directory.
const MEMORY_BYTES: usize = 8 << 20;

/// Bytes that are appended, and then read. Its file has no name, so it disappears however the process ends.
pub(super) struct Spool {
    io: Io,
    memory: Vec<u8>,
    file: Option<Arc<dyn File>>,
    pub(super) len: u64,
}

impl Spool {
    pub(super) fn new(io: &Io) -> Self {
        Self { io: io.clone(), memory: Vec::new(), file: None, len: 0 }
    }

    pub(super) async fn append(&mut self, bytes: &[u8]) -> Result<(), InputError> {
        self.memory.extend_from_slice(bytes);
        self.len += bytes.len() as u64;
        let file = match &self.file {
            Some(file) => file,
            None if self.memory.len() <= MEMORY_BYTES => return Ok(()),
            None => self.file.insert(create_file(&self.io).await.map_err(InputError::Spool)?),
        };
        let bytes = Bytes::from(std::mem::take(&mut self.memory));
        let offset = self.len - bytes.len() as u64;
        file.write_all_at(vec![bytes], offset).await.map_err(InputError::Spool)
    }

    /// Returns `len` bytes, which must have been appended.
    pub(super) async fn read(&self, offset: u64, len: usize) -> Result<BytesMut, InputError> {
        let Some(file) = &self.file else {
            let rest = usize::try_from(offset).ok().and_then(|start| self.memory.get(start..));
            return Ok(rest.and_then(|rest| rest.get(..len)).unwrap_or_default().into());
        };
        let (mut bytes, read) = file.read_at(BytesMut::zeroed(len), offset).await;
        bytes.truncate(read.map_err(InputError::Spool)?);
        Ok(bytes)
    }
}

#[expect(clippy::disallowed_methods, reason = "only real processes have inputs that need a file")]
async fn create_file(io: &Io) -> Result<Arc<dyn File>, DiskError> {
    let mut random = [0; 8];
    io.entropy().fill_secret(&mut random);
    let path =
        std::env::temp_dir().join(format!("sierradb-import-{:016x}", u64::from_le_bytes(random)));
    let file = io.disk().open(&path, OpenOptions::CREATE_NEW).await?;
    io.disk().remove(&path).await.map(|()| file)
}
