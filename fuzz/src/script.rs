//! Decodes a fuzz input into a script of operations on a store.
//!
//! Every value of every field is valid, so that no input is wasted: indexes wrap around the available choices.

use arbitrary::{Arbitrary, Unstructured};

/// The maximum number of steps. The rest of the input is ignored.
const MAX_STEPS: usize = 100;

/// The settings of a machine and a database, and the steps to run on them.
#[derive(Debug, Clone)]
pub(crate) struct Script {
    /// The machine's seed, which determines its latency, its scheduling and which writes survive a crash.
    pub(crate) seed: u16,
    pub(crate) shape: StoreOptions,
    pub(crate) steps: Vec<Step>,
}

impl<'a> Arbitrary<'a> for Script {
    /// Decodes steps until the input runs out. A derived `Arbitrary` would produce very short scripts, because it has a
    /// 50 % chance of stopping before each step.
    fn arbitrary(bytes: &mut Unstructured<'a>) -> arbitrary::Result<Self> {
        let (seed, shape, mut steps) = (bytes.arbitrary()?, bytes.arbitrary()?, Vec::new());
        while !bytes.is_empty() && steps.len() < MAX_STEPS {
            steps.push(bytes.arbitrary()?);
        }
        Ok(Self { seed, shape, steps })
    }
}

/// The database options that a script varies.
#[derive(Debug, Clone, Copy, Arbitrary)]
pub(crate) struct StoreOptions {
    pub(crate) has_two_buckets: bool,
    /// Whether log space is preallocated by writing zeros instead of reserving it.
    pub(crate) is_zeroed: bool,
    /// Whether the block cache is so small that most reads miss it.
    pub(crate) is_cache_tiny: bool,
}

/// One operation or fault in a script.
#[derive(Debug, Clone, Arbitrary)]
pub(crate) enum Step {
    Append(Append),
    /// Submits several appends concurrently.
    Together(Append, Vec<Append>),
    /// Submits up to 64 single-event appends concurrently, to fill segments.
    Many(u8, Event),
    /// Retries an earlier append.
    Again(u8),
    /// Reuses the event ids of an earlier append with different content.
    Conflict(u8),
    /// Reads an event by its id.
    ReadEvent(u8),
    ReadPartition(Scan),
    ReadStream(Scan),
    /// Reads the latest partition sequence and stream version.
    Ends(StreamChoice),
    /// Sleeps for the given number of 10 ms intervals, so that the store can seal segments and write checkpoints.
    Wait(u8),
    /// Arms a crash, which triggers later.
    CrashSoon(Crash),
    /// Stops the store and reopens it.
    Reopen(Reopen),
}

/// Selects a partition key and one of its streams.
#[derive(Debug, Clone, Copy, Arbitrary)]
pub(crate) struct StreamChoice {
    /// The index of the partition key.
    pub(crate) home: u8,
    /// The index of the stream within the partition key.
    pub(crate) stream: u8,
}

/// A transaction: events of one partition key.
#[derive(Debug, Clone, Arbitrary)]
pub(crate) struct Append {
    /// The index of the partition key.
    pub(crate) home: u8,
    /// The first event, which is separate so that the transaction is never empty.
    pub(crate) first: Event,
    pub(crate) more: Vec<Event>,
}

#[derive(Debug, Clone, Copy, Arbitrary)]
pub(crate) struct Event {
    /// The index of the stream within the partition key.
    pub(crate) stream: u8,
    pub(crate) expected: Expectation,
    /// Determines the payload length; see [`Event::payload_len`].
    pub(crate) len: u16,
}

impl Event {
    /// Returns the payload length. One payload in four ranges up to slightly above the transaction size limit, and the
    /// others are short.
    pub(crate) fn payload_len(self) -> usize {
        let len = usize::from(self.len);
        if len.is_multiple_of(4) { len / 4 } else { len / 256 }
    }
}

/// An expected version, relative to the stream's version in the model.
#[derive(Debug, Clone, Copy, Arbitrary)]
pub(crate) enum Expectation {
    Any,
    /// Expects the current version.
    Right,
    Exists,
    Empty,
    /// Expects the stream's next version plus this offset, which is too high.
    Ahead(u8),
}

#[derive(Debug, Clone, Copy, Arbitrary)]
pub(crate) struct Scan {
    /// The stream or partition to read.
    pub(crate) place: StreamChoice,
    /// The first version or sequence to read.
    pub(crate) start: u8,
    /// The maximum number of events.
    pub(crate) count: u8,
    pub(crate) is_backward: bool,
}

/// A scheduled crash.
#[derive(Debug, Clone, Copy, Arbitrary)]
pub(crate) struct Crash {
    pub(crate) point: CrashTrigger,
    /// Whether the machine loses power. Otherwise only the process is killed.
    pub(crate) is_power_loss: bool,
}

#[derive(Debug, Clone, Copy, Arbitrary)]
pub(crate) enum CrashTrigger {
    /// After this many disk operations.
    Operation(u8),
    /// After this many syncs.
    Sync(u8),
    /// During the n-th sync of a segment with unsynced writes, which can tear the end of the log.
    Torn(u8),
    /// While a segment is rolled.
    Roll,
    /// When a segment is sealed.
    Sealed,
    /// After a checkpoint file has been extended.
    Checkpoint,
}

/// A restart of the store, with the faults that accompany it.
#[derive(Debug, Clone, Arbitrary)]
pub(crate) struct Reopen {
    pub(crate) end: StopKind,
    /// The corruption applied to index and checkpoint files while the store is down.
    pub(crate) losses: Vec<FileCorruption>,
    /// A crash armed for the next boot, which may trigger during recovery.
    pub(crate) crash: Option<Crash>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Arbitrary)]
pub(crate) enum StopKind {
    /// The store is closed cleanly.
    Close,
    Kill,
    PowerLoss,
}

/// Corruption of a file that can be rebuilt from the log.
#[derive(Debug, Clone, Copy, Arbitrary)]
pub(crate) struct FileCorruption {
    /// Selects one of the index and checkpoint files.
    pub(crate) file: u8,
    pub(crate) kind: CorruptionKind,
}

#[derive(Debug, Clone, Copy, Arbitrary)]
pub(crate) enum CorruptionKind {
    Removed,
    /// The file is truncated.
    Cut(u32),
    /// One bit flips.
    Flipped(u32, u8),
    /// One sector is overwritten with zeros.
    Zeroed(u16),
}
