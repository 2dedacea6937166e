//! Passwords, stored as Argon2id hashes, or as SHA-256 hashes if they were imported from Redis.
//!
//! Argon2id is deliberately slow. So once a password has been verified, its SHA-256 is cached in memory, which makes
//! later logins cheap whether they succeed or fail. Until then the latest wrong guesses are cached too, because clients
//! keep retrying an old password.

use std::collections::VecDeque;
use std::fmt::Write;
use std::sync::{Arc, Mutex};

use sha2::{Digest as _, Sha256};
use sierradb_io::Io;

use crate::base::knobs::WRONG_GUESSES_KEPT;
use crate::base::mutex::lock;

type Digest = [u8; 32];

#[derive(Clone)]
pub(super) struct Password {
    /// The stored hash, or `None` for `auth.password`, which is never stored.
    hash: Option<String>,
    cache: Arc<Mutex<VerifyCache>>,
}

/// Cached results that allow checking a password without a slow hash.
enum VerifyCache {
    Known(Digest),
    /// The latest wrong guesses, newest last.
    Wrong(VecDeque<Digest>),
}

/// The SHA-256 of a password that a client has supplied.
pub(super) struct PasswordDigest(Digest);

impl PasswordDigest {
    pub(super) fn new(text: &[u8]) -> Self {
        Self(Sha256::digest(text).into())
    }
}

impl Password {
    pub(super) fn from_setting(text: &str) -> Self {
        let PasswordDigest(digest) = PasswordDigest::new(text.as_bytes());
        Self { hash: None, cache: Arc::new(Mutex::new(VerifyCache::Known(digest))) }
    }

    /// Hashes a clear-text password. This is slow.
    pub(super) fn new(io: &Io, text: &[u8]) -> Self {
        let PasswordDigest(digest) = PasswordDigest::new(text);
        let hash = slow::hash(io, text).unwrap_or_else(|| encode_hex(&digest));
        Self { hash: Some(hash), cache: Arc::new(Mutex::new(VerifyCache::Known(digest))) }
    }

    /// Creates a password from a stored hash. Returns `None` if the hash is invalid or unsupported.
    pub(super) fn from_hash(hash: &str) -> Option<Self> {
        let (hash, known) = match decode_hex(hash) {
            Some(digest) => (encode_hex(&digest), VerifyCache::Known(digest)),
            None => (
                slow::is_supported_hash(hash).then(|| hash.to_owned())?,
                VerifyCache::Wrong(VecDeque::new()),
            ),
        };
        Some(Self { hash: Some(hash), cache: Arc::new(Mutex::new(known)) })
    }

    pub(super) fn hash(&self) -> Option<&str> {
        self.hash.as_deref()
    }

    /// Returns whether `self` and `other` are the same password. Returns `None` if that cannot be decided without the
    /// clear text, because one is an Argon2id hash that this process has not yet verified.
    pub(super) fn is_same_as(&self, other: &Self) -> Option<bool> {
        if self.hash == other.hash {
            return Some(true);
        }
        let own = self.known_digest().map(|it| (it, other));
        let (guess, checked) = own.or_else(|| Some((other.known_digest()?, self)))?;
        (!checked.needs_hash(&guess)).then(|| checked.matches(&guess))
    }

    /// Whether the password is stored as SHA-256, which can be compared without a slow hash.
    pub(super) fn is_sha256(&self) -> bool {
        self.hash().and_then(decode_hex).is_some()
    }

    fn known_digest(&self) -> Option<PasswordDigest> {
        match &*lock(&self.cache) {
            VerifyCache::Known(digest) => Some(PasswordDigest(*digest)),
            VerifyCache::Wrong(_) => None,
        }
    }

    /// Whether [`Self::verify_and_cache`] must run before [`Self::matches`] can check this guess.
    pub(super) fn needs_hash(&self, PasswordDigest(given): &PasswordDigest) -> bool {
        matches!(&*lock(&self.cache), VerifyCache::Wrong(wrong) if !wrong.contains(given))
    }

    /// Verifies `text` against the stored hash, and caches the result. This is slow.
    pub(super) fn verify_and_cache(&self, text: &[u8]) {
        let guess = PasswordDigest::new(text);
        if !self.needs_hash(&guess) {
            return;
        }
        let is_right = self.hash().is_some_and(|hash| slow::verify_hash(hash, text));
        match &mut *lock(&self.cache) {
            known if is_right => *known = VerifyCache::Known(guess.0),
            VerifyCache::Wrong(wrong) => {
                if wrong.len() == WRONG_GUESSES_KEPT.get() {
                    wrong.pop_front();
                }
                wrong.push_back(guess.0);
            }
            VerifyCache::Known(_) => {}
        }
    }

    /// Compares a guess with the cached digest in constant time.
    pub(super) fn matches(&self, PasswordDigest(given): &PasswordDigest) -> bool {
        let differs = |own: &Digest| own.iter().zip(given).fold(0, |sum, (a, b)| sum | (a ^ b));
        matches!(&*lock(&self.cache), VerifyCache::Known(own) if differs(own) == 0)
    }
}

fn encode_hex(digest: &Digest) -> String {
    digest.iter().fold(String::new(), |mut text, byte| {
        // Writing into a String cannot fail.
        write!(text, "{byte:02x}").map_or_else(|_| String::new(), |()| text)
    })
}

fn decode_hex(text: &str) -> Option<Digest> {
    let digits: Vec<u32> = text.chars().map(|it| it.to_digit(16)).collect::<Option<_>>()?;
    let (pairs, []) = digits.as_chunks() else { return None };
    let bytes = pairs.iter().map(|[high, low]| u8::try_from(high << 4 | low).ok());
    bytes.collect::<Option<Vec<u8>>>()?.try_into().ok()
}

#[cfg(feature = "argon2")]
mod slow {
    use argon2::{Argon2, Params, PasswordHash, PasswordHasher, PasswordVerifier};
    use sierradb_io::Io;

    use crate::base::limits::{HASH_MAX_KIB, HASH_MAX_PASSES};

    /// Hashes `text` with the default parameters of the `argon2` crate: 19 MiB and two passes.
    pub(super) fn hash(io: &Io, text: &[u8]) -> Option<String> {
        let mut salt = [0; 16];
        io.entropy().fill_secret(&mut salt);
        let hash: PasswordHash = Argon2::default().hash_password_with_salt(text, &salt).ok()?;
        Some(hash.to_string())
    }

    pub(super) fn is_supported_hash(hash: &str) -> bool {
        let is_whole =
            |it: &PasswordHash| it.algorithm == argon2::ARGON2ID_IDENT && it.hash.is_some();
        let params = PasswordHash::new(hash).ok().filter(is_whole).map(|it| Params::try_from(&it));
        matches!(params, Some(Ok(it)) if it.m_cost() <= HASH_MAX_KIB && it.t_cost() <= HASH_MAX_PASSES)
    }

    pub(super) fn verify_hash(hash: &str, text: &[u8]) -> bool {
        Argon2::default().verify_password(text, hash).is_ok()
    }
}

/// Stubs for builds without Argon2id, such as the simulator, which store SHA-256 hashes as Redis does.
#[cfg(not(feature = "argon2"))]
mod slow {
    pub(super) fn hash(_: &sierradb_io::Io, _: &[u8]) -> Option<String> {
        None
    }

    pub(super) fn is_supported_hash(_: &str) -> bool {
        false
    }

    pub(super) fn verify_hash(_: &str, _: &[u8]) -> bool {
        false
    }
}
