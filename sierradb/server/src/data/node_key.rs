//! The identity of a data directory: an ed25519 key in `node.key`, and the peer id derived from it.
//!
//! `node.key` holds the 32 secret bytes (the seed of RFC 8032) and nothing else. The peer id is the multihash of the
//! public key as libp2p writes it, base58: 52 characters that begin with `12D3KooW`. The file is written under
//! another name, synced and renamed, so it is there whole or not at all; it is never replaced.

use std::path::Path;

use bytes::{Bytes, BytesMut};
use ed25519_dalek::SigningKey;
use sierradb_io::{DiskError, DiskErrorKind, Io, OpenOptions};

const FILE: &str = "node.key";
const SECRET_LEN: usize = 32;

/// The bytes before the public key in a peer id: the header of a 36-byte identity multihash, then the protobuf header
/// of a 32-byte ed25519 key.
const PEER_ID_PREFIX: [u8; 6] = [0x00, 0x24, 0x08, 0x01, 0x12, 0x20];

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum IdentityError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error("{file} is corrupt: it has {found} bytes, expected 32")]
    Length { file: &'static str, found: u64 },
    #[error("{file} is corrupt: it contains only zeros")]
    Zeros { file: &'static str },
}

/// `dir` must exist. A new key is durable on return, and a corrupt key file is an error.
pub(crate) async fn load_or_create(io: &Io, dir: &Path) -> Result<[u8; SECRET_LEN], IdentityError> {
    match read(io, dir).await? {
        Some(secret) => Ok(secret),
        None => create(io, dir).await,
    }
}

pub(crate) async fn exists(io: &Io, dir: &Path) -> Result<bool, DiskError> {
    Ok(io.disk().list(dir).await?.iter().any(|entry| entry.name == FILE))
}

pub(crate) async fn peer_id(io: &Io, dir: &Path) -> Result<String, IdentityError> {
    derive_peer_id(load_or_create(io, dir).await?)
}

pub(crate) async fn read(io: &Io, dir: &Path) -> Result<Option<[u8; SECRET_LEN]>, IdentityError> {
    let path = dir.join(FILE);
    let file = match io.disk().open(&path, OpenOptions::READ).await {
        Ok(file) => file,
        Err(err) if err.kind == DiskErrorKind::NotFound => return Ok(None),
        Err(err) => return Err(err.into()),
    };
    let found = file.len().await?;
    let (bytes, count) = file.read_at(BytesMut::zeroed(SECRET_LEN), 0).await;
    count?;
    match <[u8; SECRET_LEN]>::try_from(bytes.as_ref()) {
        Ok(secret) if usize::try_from(found) == Ok(SECRET_LEN) => Ok(Some(secret)),
        _ => Err(IdentityError::Length { file: FILE, found }),
    }
}

async fn create(io: &Io, dir: &Path) -> Result<[u8; SECRET_LEN], IdentityError> {
    let mut secret = [0; SECRET_LEN];
    io.entropy().fill_secret(&mut secret);
    io.replace_file(dir, FILE, Bytes::copy_from_slice(&secret)).await?;
    Ok(secret)
}

fn derive_peer_id(secret: [u8; SECRET_LEN]) -> Result<String, IdentityError> {
    if secret == [0; SECRET_LEN] {
        return Err(IdentityError::Zeros { file: FILE });
    }
    let public = SigningKey::from_bytes(&secret).verifying_key();
    Ok(bs58::encode([PEER_ID_PREFIX.as_slice(), public.as_bytes()].concat()).into_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_ids_have_a_fixed_length_and_prefix() {
        assert_eq!(derive_peer_id([0; 32]), Err(IdentityError::Zeros { file: FILE }));
        for secret in [[1; 32], [7; 32], [255; 32]] {
            let id = derive_peer_id(secret).unwrap();
            assert_eq!(id.len(), 52);
            assert!(id.starts_with("12D3KooW"), "{id}");
        }
    }

    #[test]
    fn the_peer_id_has_the_public_key_of_the_rfc_8032_test_vector() {
        // RFC 8032, section 7.1, test 1.
        let secret = [
            0x9d, 0x61, 0xb1, 0x9d, 0xef, 0xfd, 0x5a, 0x60, 0xba, 0x84, 0x4a, 0xf4, 0x92, 0xec,
            0x2c, 0xc4, 0x44, 0x49, 0xc5, 0x69, 0x7b, 0x32, 0x69, 0x19, 0x70, 0x3b, 0xac, 0x03,
            0x1c, 0xae, 0x7f, 0x60,
        ];
        assert_eq!(
            derive_peer_id(secret).unwrap(),
            "12D3KooWQK1wnefoLrcVHbbnf5tLzbopUd3K3bFAoJpA7YJgL5pV"
        );
    }

    #[test]
    fn a_key_file_of_the_wrong_length_is_reported_and_never_replaced() {
        sierradb_io::sim::run(0, |host| async move {
            let io = host.boot();
            host.make_dir("/data");
            for len in [0, SECRET_LEN - 1, SECRET_LEN + 1] {
                let (stored, found) = (vec![7_u8; len], u64::try_from(len).unwrap());
                host.put_file("/data/node.key", &stored);
                let loaded = peer_id(&io, Path::new("/data")).await;
                assert_eq!(loaded, Err(IdentityError::Length { file: FILE, found }));
                assert_eq!(host.current_image("/data/node.key"), Some(stored));
            }
        });
    }
}
