//! Limits and timeouts of this crate.

use std::time::Duration;

/// Arguments of one request; more are a protocol error.
pub const REQUEST_MAX_ARGS: usize = 1_048_576;

/// Bytes of a line (count, length, inline request, simple argument) with its end; longer is a protocol error.
pub const LINE_MAX_BYTES: usize = 64 << 10;

/// Arguments of one request from a client that must still log in; more are a protocol error.
pub const BEFORE_AUTH_MAX_ARGS: usize = 10;

/// Bytes of one argument from a client that must still log in; more are a protocol error.
pub const BEFORE_AUTH_MAX_ARG_BYTES: usize = 16 << 10;

/// Places for argument positions kept from one request to the next; a request with more gives them back.
pub const KEPT_SPANS: usize = 1_024;

/// Bytes of unsent replies beyond which no requests are read from their connection.
pub const REPLY_BUDGET_BYTES: usize = 8 << 20;

/// Bytes of pushes waiting on a connection, or one push of any size; then its subscriptions wait.
pub const PUSH_BUDGET_BYTES: usize = 8 << 20;

/// What a waiting push is counted as beside its bytes.
pub const PUSH_OVERHEAD_BYTES: usize = 64;

/// Output that each connection may hold without asking the budget of all: replies, pushes, events read for them.
pub const OWN_OUTPUT_BYTES: usize = 4 << 10;

/// Memory for the output of all connections unless configured otherwise.
pub const OUTPUT_BUDGET_BYTES: usize = 128 << 20;

/// Whoever needs more output at once waits apart from the others.
pub const SMALL_OUTPUT_BYTES: usize = 1 << 20;

/// By how much the memory for unsent replies of a connection grows at a time, if they fill it.
pub const OUTPUT_GROWTH: usize = 3;

/// A connection's pushes may take this part of the output memory that is free.
pub const OUTPUT_QUEUE_PART: usize = 16;

/// With less than this part of the output memory free, subscriptions read little at a time.
pub const OUTPUT_SHORT_PART: usize = 8;

/// Pieces handed to the socket in one system call; more take another.
pub const WRITE_SLICES: usize = 128;

/// Bytes handed to the socket before other connections have their turn.
pub const WRITE_TURN_BYTES: usize = 256 << 10;

/// Asked of one read from a quiet connection; memory is taken for what comes.
pub const READ_CHUNK_MIN_BYTES: usize = 4 << 10;

/// Asked of one read from a busy connection.
pub const READ_CHUNK_MAX_BYTES: usize = 256 << 10;

/// Bytes of a read that go through memory on the stack, since the buffer can then be as large as what came, and none
/// is needed when nothing came. Larger reads go straight into their buffer.
pub const SMALL_READ_BYTES: usize = 16 << 10;

/// The beginning of a request is moved if it is not longer; a longer one stays where it arrived.
pub const MOVED_REQUEST_BYTES: usize = 16 << 10;

/// Room at the end of a buffer that is worth keeping for what comes next.
pub const WORTH_FILLING_BYTES: usize = 512;

/// Room made at once for replies, if the last ones needed as much; more is made when it is needed.
pub const REPLY_ROOM_MAX_BYTES: usize = 64 << 10;

/// How long nobody is accepted after accepting failed, which means that descriptors ran out.
pub const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Largest frame between nodes: a transaction of the largest size, and what travels with it.
pub const MAX_LINK_FRAME_BYTES: usize = 80 << 20;

/// Frames of one class that wait for a peer.
pub const LINK_QUEUE_FRAMES: usize = 1_024;

/// The same in bytes, with the last frame beyond it.
pub const LINK_QUEUE_BYTES: usize = 128 << 20;

/// Frames of all peers that wait to be taken by the owner of the links; then peers are not read.
pub const LINK_EVENTS: usize = 4_096;

/// Memory for reads from a peer is taken in pieces of this size.
pub const LINK_READ_BYTES: usize = 64 << 10;

/// In larger ones where frames are longer: a piece then holds a whole frame of up to this size, and a quarter more.
pub const LINK_READ_MAX_BYTES: usize = 512 << 10;

/// A frame that takes less than this part of a piece gets memory of its own.
pub const LINK_PIECE_PART: usize = 16;

/// With less room than this the next piece is taken.
pub const LINK_READ_MIN_BYTES: usize = 4 << 10;

/// The most that one read takes from a connection of libp2p.
pub const WIRE_READ_BYTES: usize = 16 << 10;

/// Shorter bodies of frames are copied, which costs less than a piece of their own.
pub const LINK_COPY_BYTES: usize = 1 << 10;

/// Frames are written together until they have so many bytes.
pub const LINK_WRITE_BYTES: usize = 256 << 10;

/// A connection on which nothing was written for so long gets a sign of life.
pub const LINK_PING_INTERVAL: Duration = Duration::from_millis(500);

/// A connection on which nothing was heard for so long is dead.
pub const LINK_SILENCE: Duration = Duration::from_secs(3);

/// The longest wait for a connection, and for the greeting on it.
pub const LINK_DIAL_TIMEOUT: Duration = Duration::from_secs(2);

/// The first pause before a peer is tried again; each further one is twice as long.
pub const LINK_RETRY_MIN: Duration = Duration::from_millis(50);

/// The longest of them.
pub const LINK_RETRY_MAX: Duration = Duration::from_secs(1);

/// How often it is looked whether a peer is still connected.
pub const LINK_WATCH_INTERVAL: Duration = Duration::from_millis(100);

/// Attempts to reach a node that showed itself, before it has to do so again.
pub const LINK_SHORT_PATIENCE: u32 = 10;

/// Addresses of other nodes that are taken up at a time.
pub const LINK_FOUND: usize = 64;

/// After this long without a new one, all are tried again: each shows itself once.
pub const LINK_FOUND_AGAIN: Duration = Duration::from_secs(10);

/// How often it is looked what a name among the seeds stands for.
pub const LINK_LOOKUP_INTERVAL: Duration = Duration::from_secs(1);

/// Nodes that others have told of.
pub const LINK_INTRODUCED: usize = 1_024;

/// Connections made by others that have not said yet who they are.
pub const LINK_STRANGERS: usize = 64;

/// Connections that wait because another process has a link under their node number. Further ones are closed.
pub const LINK_RIVALS: usize = 64;

/// Processes that are remembered as refused. The oldest is forgotten.
pub const LINK_REFUSED: usize = 64;

/// How long a new directory listens for members of an existing cluster. A member redials within
/// [`LINK_DIAL_TIMEOUT`] plus [`LINK_RETRY_MAX`], and the rest is a margin.
pub const LINK_CALL_WAIT: Duration = Duration::from_secs(4);

/// The least time between two warnings about the same problem with links.
pub const LINK_WARN_AGAIN: Duration = Duration::from_secs(30);

const _: () = assert!(
    LINK_CALL_WAIT.as_millis() > LINK_DIAL_TIMEOUT.as_millis() + LINK_RETRY_MAX.as_millis()
);

/// How often other nodes are asked to show themselves.
pub const MDNS_QUERY_INTERVAL: Duration = Duration::from_secs(3);
