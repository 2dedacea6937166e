//! The prefixes of filters and retention rules. A prefix is literal text, except that `@*/` stands for any tenant.

use crate::tenant::{is_name_byte, split_tenant};

/// The beginning of a prefix that matches the streams of every tenant.
pub const ANY_TENANT: &str = "@*/";

/// Returns the text after [`ANY_TENANT`], if `prefix` begins with that.
pub fn after_any_tenant(prefix: &[u8]) -> Option<&[u8]> {
    prefix.strip_prefix(ANY_TENANT.as_bytes())
}

/// Whether `prefix` matches the stream `id`.
pub fn matches(prefix: &[u8], id: &[u8]) -> bool {
    let in_tenant = |start| split_tenant(id).is_some_and(|(_, name)| name.starts_with(start));
    id.starts_with(prefix) || after_any_tenant(prefix).is_some_and(in_tenant)
}

/// Returns the text with which every id that `prefix` matches begins.
pub fn literal_part(prefix: &[u8]) -> &[u8] {
    after_any_tenant(prefix).map_or(prefix, |_| b"@")
}

/// The tenants' streams that a prefix can match.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InTenants<'a> {
    /// Their tenant, unless there can be several.
    pub tenant: Option<&'a [u8]>,
    /// The text with which their ids continue after the tenant.
    pub start: &'a [u8],
}

impl<'a> InTenants<'a> {
    /// Returns `None` if `prefix` matches no stream of a tenant.
    pub fn of(prefix: &'a [u8]) -> Option<Self> {
        if let Some((name, start)) = split_tenant(prefix) {
            return Some(Self { tenant: Some(name), start });
        }
        let is_part_of_name = match prefix {
            [] => true,
            [first, name @ ..] => *first == b'@' && name.iter().all(is_name_byte),
        };
        let start = after_any_tenant(prefix).or(is_part_of_name.then_some(&[]))?;
        Some(Self { tenant: None, start })
    }
}

/// Returns false only if no stream matches both prefixes.
pub fn overlap(one: &[u8], other: &[u8]) -> bool {
    let is_nested = |one: &[u8], other: &[u8]| one.starts_with(other) || other.starts_with(one);
    let has_wildcard = after_any_tenant(one).or(after_any_tenant(other)).is_some();
    let in_tenants = InTenants::of(one).zip(InTenants::of(other)).filter(|_| has_wildcard);
    is_nested(one, other)
        || in_tenants.is_some_and(|(one, other)| is_nested(one.start, other.start))
}

/// Returns the prefix for the streams that both `prefix` and a tenant's own prefix match, if there can be any.
pub fn within(prefix: &[u8], tenant_prefix: &[u8]) -> Option<Vec<u8>> {
    match after_any_tenant(prefix) {
        Some(start) => Some([tenant_prefix, start].concat()),
        None if prefix.starts_with(tenant_prefix) => Some(prefix.to_vec()),
        None => tenant_prefix.starts_with(prefix).then(|| tenant_prefix.to_vec()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_helpers_agree_with_matching_for_all_short_prefixes() {
        let ids = ["@a/x-1", "@a/y", "@ab/x-1", "@a/", "@a", "x-1", "@*/x-1", "@a/@b/x", "@/x"];
        let starts = |id: &'static str| (0..=id.len()).map(move |len| &id.as_bytes()[..len]);
        let prefixes = Vec::from_iter(ids.into_iter().flat_map(starts));
        for (prefix, id) in prefixes.iter().flat_map(|it| ids.map(|id| (*it, id.as_bytes()))) {
            let narrowed = within(prefix, b"@a/").is_some_and(|it| matches(&it, id));
            assert_eq!(narrowed, matches(prefix, id) && id.starts_with(b"@a/"));
            if !matches(prefix, id) {
                continue;
            }
            assert!(id.starts_with(literal_part(prefix)));
            assert!(prefixes.iter().all(|it| !matches(it, id) || overlap(prefix, it)));
            if let Some((name, rest)) = split_tenant(id) {
                let InTenants { tenant, start } = InTenants::of(prefix).unwrap();
                assert!(tenant.is_none_or(|it| it == name) && rest.starts_with(start));
            }
        }
        assert!(matches(b"@*/x-", b"@ab/x-1") && !matches(b"@*/x-", b"x-1"));
        assert!(!overlap(b"@*/x-", b"@a/y") && !overlap(b"@*/", b"x-"));
    }
}
