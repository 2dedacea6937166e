//! Chooses the partition key of each imported event, according to the server's key rule.

use sierradb_protocol::tenant::{tenant_key, tenant_of};
use sierradb_protocol::{KeyRule, StreamId};
use uuid::Uuid;

use crate::cli::tool::server_info::ServerInfo;

/// The stream id prefixes that SierraDB's Python event sourcing backend uses. In a stream id, the application's name
/// and `}:` follow the prefix.
const PYTHON_STREAMS: [&str; 4] = ["events:{", "snapshots:{", "tracking:{", "dcb:{"];

#[derive(Debug, Clone)]
pub(in crate::cli::tool) struct KeyPolicy {
    /// The server's key rule, or the reason why it is unknown.
    pub(super) rule: Result<KeyRule, String>,
    /// The key rule of the dumped database, if the input names it.
    pub(super) dumped_rule: Option<KeyRule>,
    pub(super) foreign: ForeignKeys,
}

/// What happens to a partition key that another key rule than the server's has derived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ForeignKeys {
    Refuse,
    /// `--keep-keys`
    Keep,
    /// `--rekey`
    Convert,
}

impl KeyPolicy {
    /// Reads the server's key rule from `INFO`. A failure is stored rather than returned, so that a user who may not
    /// run `INFO` can still import events whose partition keys do not depend on that rule.
    pub(super) fn new(server: &ServerInfo, foreign: ForeignKeys) -> Self {
        Self { rule: server.field("key_rule").and_then(parse_key_rule), dumped_rule: None, foreign }
    }

    pub(super) fn default_key(&self, stream: &StreamId) -> Result<Uuid, String> {
        match &self.rule {
            Err(cause) if depends_on_rule(stream) => Err(format!(
                "the partition key of stream {stream} depends on the server's key rule, which is unknown: {cause}"
            )),
            rule => Ok(rule.as_ref().copied().unwrap_or_default().key_of(stream.as_bytes())),
        }
    }

    /// Returns the partition key to store for an event whose key in the input is `key`. Fails if commands without a key
    /// found the stream in the dumped database, and would not find it in this one.
    pub(super) fn convert_key(&self, stream: &StreamId, key: Uuid) -> Result<Uuid, String> {
        // No rule applies to a tenant's stream, but an older release can have given it any key.
        if let Some(own) = tenant_of(stream.as_bytes()).map(tenant_key) {
            return Ok(if self.foreign == ForeignKeys::Convert { own } else { key });
        }
        if self.rule == Ok(KeyRule::Single) {
            let only = self.default_key(stream)?;
            return (self.foreign == ForeignKeys::Convert || key == only).then_some(only).ok_or_else(|| format!("stream {stream} has its own partition key, but the server's key rule is 'single'; add --rekey"));
        }
        // A key that the rule of the dumped database does not explain was named by an application.
        let other = infer_key_rule(stream, key)
            .filter(|it| self.dumped_rule.is_none_or(|rule| rule == *it));
        match (other, self.foreign) {
            (None, _) | (_, ForeignKeys::Keep) => Ok(key),
            // The Python backend names the text in braces as its key.
            (Some(KeyRule::Single), ForeignKeys::Convert) if is_python_stream(stream) => {
                Ok(KeyRule::Braces.key_of(stream.as_bytes()))
            }
            (Some(_), ForeignKeys::Convert) => self.default_key(stream),
            (Some(other), ForeignKeys::Refuse) => match &self.rule {
                Ok(own) if *own == other => Ok(key),
                Ok(own) => Err(format!(
                    "the partition key of stream {stream} follows from the key rule '{other}', but the server uses '{}', so \
                     commands would not find the stream. Import into a database created with --key-rule {other}, or add --rekey \
                     to convert such keys. If your applications name these keys themselves, add --keep-keys",
                    own.name(),
                    other = other.name(),
                )),
                Err(cause) => Err(format!(
                    "commands find stream {stream} only under the key rule '{}', and the server's is unknown: {cause}. Grant \
                     the permission for INFO, or add --keep-keys",
                    other.name()
                )),
            },
        }
    }
}

/// Parses the key rule name from `INFO`.
fn parse_key_rule(name: Option<&str>) -> Result<KeyRule, String> {
    let name = name.ok_or("the server reports no key rule")?;
    KeyRule::named(name).ok_or_else(|| format!("this version does not support '{name}'"))
}

fn depends_on_rule(stream: &StreamId) -> bool {
    let id = stream.as_bytes();
    KeyRule::Braces.text(id) != id && tenant_of(id).is_none()
}

/// Returns the key rule that derives `key` from the stream id. Returns `None` if no rule or several rules do, or if the
/// application is known to pass the key explicitly.
fn infer_key_rule(stream: &StreamId, key: Uuid) -> Option<KeyRule> {
    if key == KeyRule::Single.key_of(stream.as_bytes()) {
        return Some(KeyRule::Single);
    }
    let mut rules = [KeyRule::WholeName, KeyRule::Braces].into_iter();
    let rule = depends_on_rule(stream)
        .then(|| rules.find(|rule| rule.key_of(stream.as_bytes()) == key))??;
    (rule != KeyRule::Braces || !is_python_stream(stream)).then_some(rule)
}

/// Returns whether `stream` is named like a stream of the Python backend. That backend always sends an explicit
/// partition key, whatever the server's key rule.
fn is_python_stream(stream: &StreamId) -> bool {
    let rest = PYTHON_STREAMS.iter().find_map(|start| stream.as_str().strip_prefix(start));
    rest.and_then(|rest| rest.split_once('}')).is_some_and(|(_, after)| after.starts_with(':'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_or_unknown_key_rule_is_an_error() {
        assert!(parse_key_rule(None).is_err());
        assert_eq!(parse_key_rule(Some("braces")), Ok(KeyRule::Braces));
        assert!(parse_key_rule(Some("other")).unwrap_err().contains("'other'"));
    }

    #[test]
    fn an_unknown_key_rule_matters_only_for_stream_ids_with_braces() {
        let keys = KeyPolicy {
            rule: Err("NOPERM".to_owned()),
            dumped_rule: None,
            foreign: ForeignKeys::Convert,
        };
        let [plain, braced] = ["a-7", "a-{7}"].map(|name| StreamId::new(name).unwrap());
        assert_eq!(keys.default_key(&plain), Ok(KeyRule::WholeName.key_of(b"a-7")));
        assert!(keys.default_key(&braced).unwrap_err().ends_with("unknown: NOPERM"));
        assert!(keys.convert_key(&braced, KeyRule::Braces.key_of(b"7")).is_err());
        assert_eq!(keys.convert_key(&braced, Uuid::nil()), Ok(Uuid::nil()));
    }
}
