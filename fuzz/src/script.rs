//! Decodes a fuzz input into a script of operations on a store.
//!
//! Every value of every field means something, so that no input is wasted: numbers choose among what there is.

use arbitrary::{Arbitrary, Unstructured};

/// Steps of one input; what follows them is ignored.
const MAX_STEPS: usize = 100;

/// A machine, a database and what becomes of them.
#[derive(Debug, Clone)]
pub(crate) struct Script {
    /// Of the machine: its speed, its schedules, and what survives its crashes.
    pub(crate) seed: u16,
    /// Sizes of the database.
    pub(crate) shape: Shape,
    /// What happens, one after another.
    pub(crate) steps: Vec<Step>,
}

impl<'a> Arbitrary<'a> for Script {
    /// As many steps as there are bytes for. A derived list would toss a coin before each and mostly end at once.
    fn arbitrary(bytes: &mut Unstructured<'a>) -> arbitrary::Result<Self> {
        let (seed, shape, mut steps) = (bytes.arbitrary()?, bytes.arbitrary()?, Vec::new());
        while !bytes.is_empty() && steps.len() < MAX_STEPS {
            steps.push(bytes.arbitrary()?);
        }
        Ok(Self { seed, shape, steps })
    }
}

/// Sizes of the database.
#[derive(Debug, Clone, Copy, Arbitrary)]
pub(crate) struct Shape {
    /// Two buckets instead of one.
    pub(crate) has_two_buckets: bool,
    /// Space is made ready as zeros instead of reserved.
    pub(crate) is_zeroed: bool,
    /// The block cache holds next to nothing.
    pub(crate) is_cache_tiny: bool,
}

/// One thing that happens.
#[derive(Debug, Clone, Arbitrary)]
pub(crate) enum Step {
    /// An append.
    Append(Append),
    /// Several appends at once.
    Together(Append, Vec<Append>),
    /// So many appends of one event, all at once: they fill segments.
    Many(u8, Event),
    /// An append that was made before, once more.
    Again(u8),
    /// The event ids of an earlier append, with other content.
    Conflict(u8),
    /// Read an event by its id.
    ReadEvent(u8),
    /// Read a piece of a partition.
    ReadPartition(Scan),
    /// Read a piece of a stream.
    ReadStream(Scan),
    /// Ask where partition and stream end.
    Ends(Place),
    /// Nobody asks anything for so many tens of milliseconds: the store seals and writes checkpoints.
    Wait(u8),
    /// The machine crashes soon.
    CrashSoon(Crash),
    /// The store ends here and is opened again.
    Reopen(Reopen),
}

/// A stream of a partition, by number.
#[derive(Debug, Clone, Copy, Arbitrary)]
pub(crate) struct Place {
    /// Which partition key.
    pub(crate) home: u8,
    /// Which of its streams.
    pub(crate) stream: u8,
}

/// A transaction: events of one partition key.
#[derive(Debug, Clone, Arbitrary)]
pub(crate) struct Append {
    /// Which partition key.
    pub(crate) home: u8,
    /// Its first event.
    pub(crate) first: Event,
    /// Its other events.
    pub(crate) more: Vec<Event>,
}

/// An event to append.
#[derive(Debug, Clone, Copy, Arbitrary)]
pub(crate) struct Event {
    /// Which stream of the partition key.
    pub(crate) stream: u8,
    /// What the stream is expected to be at.
    pub(crate) expected: Expectation,
    /// How long the payload is; see [`Event::payload_len`].
    pub(crate) len: u16,
}

impl Event {
    /// One payload in four may be as long as a transaction may be, or a little longer; the others are short.
    pub(crate) fn payload_len(self) -> usize {
        let len = usize::from(self.len);
        if len.is_multiple_of(4) { len / 4 } else { len / 256 }
    }
}

/// What an event expects of its stream, as far as the model knows it.
#[derive(Debug, Clone, Copy, Arbitrary)]
pub(crate) enum Expectation {
    /// Anything.
    Any,
    /// Where the stream is.
    Right,
    /// At least one event.
    Exists,
    /// No event.
    Empty,
    /// So many events more than there are.
    Ahead(u8),
}

/// Which events to read.
#[derive(Debug, Clone, Copy, Arbitrary)]
pub(crate) struct Scan {
    /// Whose events.
    pub(crate) place: Place,
    /// From this one on.
    pub(crate) start: u8,
    /// At most so many.
    pub(crate) count: u8,
    /// Newest first.
    pub(crate) is_backward: bool,
}

/// A crash to come.
#[derive(Debug, Clone, Copy, Arbitrary)]
pub(crate) struct Crash {
    /// Where.
    pub(crate) point: Point,
    /// The power goes; else the process is killed.
    pub(crate) is_power_loss: bool,
}

/// Where a crash comes.
#[derive(Debug, Clone, Copy, Arbitrary)]
pub(crate) enum Point {
    /// After so many disk operations.
    Operation(u8),
    /// After so many syncs.
    Sync(u8),
    /// In the middle of so manieth write of a log: a torn tail.
    Torn(u8),
    /// While a segment is rolled.
    Roll,
    /// When a segment is sealed.
    Sealed,
    /// When a checkpoint has grown.
    Checkpoint,
}

/// How a life of the store ends and the next begins.
#[derive(Debug, Clone, Arbitrary)]
pub(crate) struct Reopen {
    /// How it ends.
    pub(crate) end: End,
    /// What happens to index and checkpoint files meanwhile.
    pub(crate) losses: Vec<Loss>,
    /// A crash of the next life, perhaps inside its start.
    pub(crate) crash: Option<Crash>,
}

/// How a life of the store ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Arbitrary)]
pub(crate) enum End {
    /// An orderly close.
    Close,
    /// The process is killed.
    Kill,
    /// The power goes.
    PowerLoss,
}

/// Damage to a file that can be made again from the log.
#[derive(Debug, Clone, Copy, Arbitrary)]
pub(crate) struct Loss {
    /// Which file.
    pub(crate) file: u8,
    /// What happens to it.
    pub(crate) kind: LossKind,
}

/// What happens to a file.
#[derive(Debug, Clone, Copy, Arbitrary)]
pub(crate) enum LossKind {
    /// It is gone.
    Removed,
    /// It ends earlier.
    Cut(u32),
    /// One bit flips.
    Flipped(u32, u8),
    /// A sector is zeros.
    Zeroed(u16),
}
