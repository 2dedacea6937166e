//! Tenants. The id of a tenant's stream is `@`, the tenant's name, `/` and any text, and its key follows from the name.

use sha1::{Digest, Sha1};
use uuid::{Builder, Uuid};

use crate::limits::TENANT_MAX_BYTES;

/// The first four bytes of every tenant's key. They tell such a key from others without its name.
const KEY_MARK: [u8; 4] = *b"tnnt";

/// Returns the tenant of a stream, if its id begins with `@<name>/` and the name matches `[A-Za-z0-9._-]{1,64}`.
pub fn tenant_of(stream_id: &[u8]) -> Option<&[u8]> {
    let rest = stream_id.strip_prefix(b"@")?;
    let is_name = |it: &&u8| it.is_ascii_alphanumeric() || matches!(it, b'.' | b'_' | b'-');
    let (name, rest) = rest.split_at(rest.iter().take_while(is_name).count());
    ((1..=TENANT_MAX_BYTES).contains(&name.len()) && rest.starts_with(b"/")).then_some(name)
}

/// Returns the partition key of a tenant: a version 8 UUID of `tnnt` and the first 12 bytes of the name's SHA-1.
pub fn tenant_key(name: &[u8]) -> Uuid {
    let mut bytes = [0; 16];
    bytes
        .iter_mut()
        .zip(KEY_MARK.into_iter().chain(Sha1::digest(name)))
        .for_each(|it| *it.0 = it.1);
    Builder::from_custom_bytes(bytes).into_uuid()
}

/// Whether `key` has the form of a [`tenant_key`].
pub fn is_tenant_key(key: Uuid) -> bool {
    key.as_bytes().starts_with(&KEY_MARK) && key.get_version_num() == 8
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_valid_name_between_an_at_sign_and_a_slash_is_a_tenant() {
        assert_eq!(tenant_of(b"@acme/order-7/a"), Some(&b"acme"[..]));
        assert_eq!(tenant_of(b"@A.b_c-9/"), Some(&b"A.b_c-9"[..]));
        let named = |len| format!("@{}/x", "a".repeat(len));
        assert!(tenant_of(named(64).as_bytes()).is_some());
        for id in ["acme/x", "@acme", "@/x", "@a b/x", "@é/x", "x@acme/y", &named(65)] {
            assert_eq!(tenant_of(id.as_bytes()), None, "{id}");
        }
    }

    #[test]
    fn the_key_of_a_tenant_is_pinned() {
        assert_eq!(tenant_key(b"acme").to_string(), "746e6e74-293a-8b6b-b6d7-791c0732cc51");
        assert!(is_tenant_key(tenant_key(b"acme")));
        assert!(!is_tenant_key(crate::id::default_partition_key(b"@acme/")));
    }
}
