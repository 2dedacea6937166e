//! The files that TLS needs, and the errors from loading them.

use std::path::{Path, PathBuf};

use bytes::{Bytes, BytesMut};
use sierradb_io::{DiskError, Io, OpenOptions};

/// Maximum size of a PEM file: several times the size of a bundle of all public CAs.
const MAX_FILE_BYTES: usize = 1 << 20;

/// The paths of the PEM files for one side of a connection.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TlsFiles {
    /// The file with our own certificate, followed by any intermediate CA certificates.
    pub certificate: Option<PathBuf>,
    /// The certificate's private key.
    pub key: Option<PathBuf>,
    /// The trusted CAs, one of which must have signed the peer's certificate.
    pub authorities: Option<PathBuf>,
}

/// A snapshot of the PEM files' contents. It does not implement `Debug`, because it holds a private key.
#[derive(Clone, PartialEq, Eq)]
pub struct PemFiles {
    pub(super) certificate: Option<PemFile>,
    pub(super) key: Option<PemFile>,
    pub(super) authorities: Option<PemFile>,
}

#[derive(Clone, PartialEq, Eq)]
pub(super) struct PemFile {
    pub(super) path: PathBuf,
    pub(super) text: Bytes,
}

/// An error from loading the TLS files.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "each message names its fields")]
pub enum TlsError {
    #[error("this build does not support TLS; rebuild with the `tls` feature")]
    NotBuilt,
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error("{path} is too large for a PEM file (over {MAX_FILE_BYTES} bytes)", path = path.display())]
    TooLarge { path: PathBuf },
    #[error("{path} has no usable {wanted}: {cause}", path = path.display())]
    Unusable { path: PathBuf, wanted: &'static str, cause: String },
    #[error(
        "the key in {key} does not belong to any certificate in {certificate}",
        key = key.display(), certificate = certificate.display()
    )]
    OtherKey { certificate: PathBuf, key: PathBuf },
    #[error("no {wanted} file is configured")]
    Missing { wanted: &'static str },
}

impl TlsFiles {
    /// Reads all configured files.
    ///
    /// # Errors
    /// Fails if a file is unreadable ([`TlsError::Disk`]) or too large ([`TlsError::TooLarge`]).
    pub async fn read(&self, io: &Io) -> Result<PemFiles, TlsError> {
        Ok(PemFiles {
            certificate: read(io, self.certificate.as_deref()).await?,
            key: read(io, self.key.as_deref()).await?,
            authorities: read(io, self.authorities.as_deref()).await?,
        })
    }
}

async fn read(io: &Io, path: Option<&Path>) -> Result<Option<PemFile>, TlsError> {
    let Some(path) = path else { return Ok(None) };
    let file = io.disk().open(path, OpenOptions::READ).await?;
    let len = usize::try_from(file.len().await?).ok().filter(|len| *len <= MAX_FILE_BYTES);
    let len = len.ok_or_else(|| TlsError::TooLarge { path: path.to_owned() })?;
    let (text, read) = file.read_at(BytesMut::zeroed(len), 0).await;
    read?;
    Ok(Some(PemFile { path: path.to_owned(), text: text.freeze() }))
}
