//! The limits of the protocol.

/// Longest stream id in bytes; a longer one is refused.
pub const STREAM_ID_MAX_BYTES: usize = 255;

/// Longest event name in bytes that an append accepts.
pub const EVENT_NAME_MAX_BYTES: usize = 255;

/// Longest name of a connection, or name or version of the library that uses it.
pub const CLIENT_NAME_MAX_BYTES: usize = 1_024;

/// Words quoted back in an error are cut to so many bytes, at a character.
pub const QUOTED_MAX_BYTES: usize = 128;

/// Bytes each event counts towards the size of its transaction besides its texts and data.
pub const EVENT_OVERHEAD_BYTES: usize = 128;

/// Largest timestamp in milliseconds whose nanoseconds still fit 63 bits.
pub const TIMESTAMP_MAX_MS: u64 = 9_223_372_036_854;

/// Largest version or sequence: a reply can carry no larger number.
pub const POSITION_MAX: u64 = i64::MAX.unsigned_abs();

/// Events a scan returns unless COUNT says otherwise.
pub const SCAN_COUNT_DEFAULT: u64 = 100;

/// Longest word that can be a keyword or a command name; longer ones are not even compared.
pub const KEYWORD_MAX_BYTES: usize = 16;

/// Longest word for which a near keyword is looked for.
pub const SUGGEST_MAX_BYTES: usize = 32;

/// Most random bits of a password from `ACL GENPASS`, as in Redis. A request for more is refused.
pub const PASSWORD_MAX_BITS: u16 = 4_096;

/// Longest tag, and longest value of `NAME` or `PREFIX` in a filter, in bytes. A longer one is refused.
pub const TAG_MAX_BYTES: usize = 255;

/// Most tags of an event, or of one alternative or condition. More are refused.
pub const TAGS_MAX: usize = 64;

/// Most names, and most prefixes, of one alternative or condition. More are refused.
pub const SELECTOR_VALUES_MAX: usize = 64;

/// Most alternatives of a filter. More are refused.
pub const ALTERNATIVES_MAX: usize = 64;

/// Most conditions of a write. More are refused.
pub const CONDITIONS_MAX: usize = 64;

/// Longest write id in bytes. A longer one is refused.
pub const WRITE_ID_MAX_BYTES: usize = 255;

/// The longest name of a consumer group.
pub const GROUP_NAME_MAX_BYTES: usize = 128;

/// The longest name of a worker.
pub const CONSUMER_NAME_MAX_BYTES: usize = 255;

/// The lease of a group that names none, in milliseconds.
pub const LEASE_DEFAULT_MS: u64 = 10_000;

/// The shortest lease.
pub const LEASE_MIN_MS: u64 = 100;

/// The longest lease.
pub const LEASE_MAX_MS: u64 = 3_600_000;

/// The largest `COUNT` of `EGROUP READ`.
pub const GROUP_BATCH_MAX: u64 = 10_000;

/// The most event ids of one `EERASE`. More are refused.
pub const ERASE_IDS_MAX: usize = 1_000;

/// The longest `REASON` of `EERASE`. A longer one is refused.
pub const ERASE_REASON_MAX_BYTES: usize = 255;
