//! The passwords of a run, with their hashes.
//!
//! Hashing a password with the server's Argon2id parameters takes tens of milliseconds of real time. Users therefore get their
//! passwords as hashes, either SHA-256 or Argon2id with the smallest parameters. Only [`CLEARTEXT`] is ever hashed by a server.
//!
//! Each password has only one hash. Whether a server recognizes two hashes as the same password depends on the logins since
//! its startup, which the model does not follow.

/// A password and its hash.
#[derive(Debug, Clone, Copy)]
pub struct Password {
    /// The clear text.
    pub text: &'static str,
    /// The password's SHA-256, or an Argon2id hash that is cheap to verify.
    pub hash: &'static str,
}

impl Password {
    /// Returns whether this password's hash is an Argon2id hash.
    pub fn is_argon2(&self) -> bool {
        self.hash.starts_with('$')
    }
}

/// The passwords of the simulated users with restricted permissions.
pub const PASSWORDS: [Password; 4] = [
    Password {
        text: "pw0",
        hash: "8316ad00aebd455110fe3f1dce778727919bef11a22a115a419c56e38e31b9f0",
    },
    Password { text: "pw1", hash: "$argon2id$v=19$m=8,t=1,p=1$c2FsdHNhbHQ$d+2HTAKXWEsq0yxqfCt2Ig" },
    Password {
        text: "pw2",
        hash: "93915a0a4bf8f634cb1856494dd4304472ad46b9827f541f76b6761c49cc55b0",
    },
    Password { text: "pw3", hash: "$argon2id$v=19$m=8,t=1,p=1$c2FsdHNhbHQ$NsSD0Nva88g4F0RPcTmT+A" },
];

/// The password of the trusted clients, and its SHA-256.
pub const TRUSTED: (&str, &str) =
    ("root-pw", "37df4ff1aa9108a45787bfde74cd7fc43677a98e212bde574d43bd8ace225e9f");

/// The password of joining nodes, and its SHA-256.
pub const JOINING: (&str, &str) =
    ("join-pw", "bb6c8e4cf586c31348b1484464b80a06b3a1cab882cc4c85455ec9fef2448f5a");

/// The only password that the simulation sets in clear text, so that the server must hash it.
pub const CLEARTEXT: &str = "typed-secret";

/// The prefix of a server-generated password hash. The model keeps only this prefix, because the salt after it is
/// random.
pub(super) const GENERATED_HASH: &str = "$argon2id$v=19$m=19456,t=2,p=1$";

pub(super) fn hash_matches(hash: &str, text: &[u8]) -> bool {
    let limited = PASSWORDS.iter().map(|it| (it.text, it.hash));
    let mut all = limited.chain([TRUSTED, JOINING, (CLEARTEXT, GENERATED_HASH)]);
    all.any(|(own_text, own_hash)| own_hash == hash && own_text.as_bytes() == text)
}

/// Returns the password hash `hash` in the normalised form that a server stores, or `None` if a server would reject it.
pub(super) fn normalise_hash(hash: &str) -> Option<String> {
    if hash.len() == 64 && hash.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Some(hash.to_ascii_lowercase());
    }
    if hash.starts_with(GENERATED_HASH) {
        return Some(GENERATED_HASH.to_owned());
    }
    let parts: Vec<&str> = hash.strip_prefix("$argon2id$v=19$m=")?.split(['$', ',']).collect();
    let [kib, passes, _lanes, _salt, _digest] = parts.as_slice() else { return None };
    let (kib, passes) = (kib.parse::<u32>().ok()?, passes.strip_prefix("t=")?.parse::<u32>().ok()?);
    (kib <= 256 << 10 && passes <= 16).then(|| hash.to_owned())
}

/// Removes the salt and the digest from each server-generated password hash in `text`.
pub fn without_salts(text: &str) -> String {
    let mut parts = text.split(GENERATED_HASH);
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |all, part| {
        all + GENERATED_HASH + part.trim_start_matches(|it: char| !it.is_whitespace())
    })
}
