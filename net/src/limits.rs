//! Limits and timeouts of this crate.

use std::time::Duration;

/// Maximum number of arguments in a request. More are a protocol error.
pub const REQUEST_MAX_ARGS: usize = 1_048_576;

/// Maximum length of a line (count, length, inline request or simple argument), including its terminator. A longer line
/// is a protocol error.
pub const LINE_MAX_BYTES: usize = 64 << 10;

/// Maximum number of arguments in a request before authentication. More are a protocol error.
pub const BEFORE_AUTH_MAX_ARGS: usize = 10;

/// Maximum length of an argument before authentication. A longer one is a protocol error.
pub const BEFORE_AUTH_MAX_ARG_BYTES: usize = 16 << 10;

/// The number of argument positions for which the decoder keeps memory between requests. If a request needed more, that
/// allocation is freed afterwards.
pub const RETAINED_SPANS_MAX: usize = 1_024;

/// A connection stops reading requests while its unsent replies exceed this many bytes.
pub const REPLY_BUDGET_BYTES: usize = 8 << 20;

/// Maximum total size of a connection's queued push messages. At this limit, its subscriptions wait. One oversized
/// message is still accepted if the queue is empty.
pub const PUSH_BUDGET_BYTES: usize = 8 << 20;

/// The bytes added to each queued push message's length when it is counted against `PUSH_BUDGET_BYTES`.
pub const PUSH_OVERHEAD_BYTES: usize = 64;

/// The bytes that each connection may buffer without reserving them from the shared output budget. This covers replies,
/// push messages and the events read to build them.
pub const UNBUDGETED_OUTPUT_BYTES: usize = 4 << 10;

/// Memory for the output of all connections unless configured otherwise.
pub const OUTPUT_BUDGET_BYTES: usize = 128 << 20;

/// Reservations of output memory up to this size wait in their own queue, separately from larger reservations.
pub const SMALL_OUTPUT_BYTES: usize = 1 << 20;

/// A connection that has filled its `n` bytes of reserved reply memory reserves another `OUTPUT_GROWTH * n` bytes.
pub const OUTPUT_GROWTH: usize = 3;

/// A connection's queued push messages may use at most `1 / OUTPUT_QUEUE_DIVISOR` of the free output memory.
pub const OUTPUT_QUEUE_DIVISOR: usize = 16;

/// Subscriptions read smaller batches when less than `1 / OUTPUT_LOW_DIVISOR` of the output memory is free.
pub const OUTPUT_LOW_DIVISOR: usize = 8;

/// Maximum number of slices in one vectored write.
pub const WRITE_SLICES: usize = 128;

/// Bytes that a connection writes before it yields to other tasks.
pub const WRITE_YIELD_BYTES: usize = 256 << 10;

/// Read size for a quiet connection. Memory is allocated only for the bytes that arrive.
pub const READ_CHUNK_MIN_BYTES: usize = 4 << 10;

/// Read size for a busy connection.
pub const READ_CHUNK_MAX_BYTES: usize = 256 << 10;

/// Reads up to this size go through a stack buffer, so that heap memory is allocated only for bytes that arrived.
/// Larger reads go straight into the decoder's buffer.
pub const SMALL_READ_BYTES: usize = 16 << 10;

/// Before more input is received, a partial request up to this size is copied to a new buffer. A longer partial request
/// stays in its buffer.
pub const REQUEST_COPY_MAX_BYTES: usize = 16 << 10;

/// Minimum spare capacity for which an input buffer is kept for the next read.
pub const INPUT_SPARE_MIN_BYTES: usize = 512;

/// Maximum capacity that is preallocated for a reply buffer, based on the size of earlier replies. The buffer can still
/// grow beyond this size.
pub const REPLY_PREALLOC_BYTES: usize = 64 << 10;

/// Pause after a failed `accept`, which means that the process ran out of file descriptors.
pub const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Largest frame between nodes: the largest transaction plus message overhead.
pub const MAX_LINK_FRAME_BYTES: usize = 80 << 20;

/// Maximum number of outgoing frames queued per peer and traffic class.
pub const LINK_QUEUE_FRAMES: usize = 1_024;

/// Maximum number of outgoing bytes queued per peer and traffic class. The queue may overshoot this limit by one frame.
pub const LINK_QUEUE_BYTES: usize = 128 << 20;

/// Maximum number of received frames, from all peers, that wait to be consumed. At the limit, reading pauses.
pub const LINK_MAX_EVENTS: usize = 4_096;

/// Size of the buffers that are allocated for reads from a peer.
pub const LINK_READ_BYTES: usize = 64 << 10;

/// Upper bound on the frame size used to size the read buffer of a peer connection. The buffer is allocated 25 % larger
/// than recently received frames.
pub const LINK_READ_MAX_BYTES: usize = 512 << 10;

/// A received frame smaller than `1 / LINK_COPY_DIVISOR` of the read buffer is copied out, so that it does not keep the
/// whole buffer allocated.
pub const LINK_COPY_DIVISOR: usize = 16;

/// A new read buffer is allocated when the current one has less spare capacity than this.
pub const LINK_READ_MIN_BYTES: usize = 4 << 10;

/// Maximum size of one read from a libp2p connection.
pub const P2P_READ_BYTES: usize = 16 << 10;

/// Frame bodies shorter than this are copied, which is cheaper than a separate slice in a vectored write.
pub const LINK_COPY_BYTES: usize = 1 << 10;

/// Frames are batched into one write until they reach this size.
pub const LINK_WRITE_BYTES: usize = 256 << 10;

/// A ping is sent on a link after this long without a write.
pub const LINK_PING_INTERVAL: Duration = Duration::from_millis(500);

/// A link is considered dead after this long without incoming data.
pub const LINK_IDLE_TIMEOUT: Duration = Duration::from_secs(3);

/// Timeout for connecting to a peer. The same timeout then applies again to receiving the peer's greeting.
pub const LINK_DIAL_TIMEOUT: Duration = Duration::from_secs(2);

/// Initial delay before redialing a peer. It doubles with each failure.
pub const LINK_RETRY_MIN: Duration = Duration::from_millis(50);

/// Maximum delay before redialing a peer.
pub const LINK_RETRY_MAX: Duration = Duration::from_secs(1);

/// Interval between checks of whether a peer is still connected.
pub const LINK_WATCH_INTERVAL: Duration = Duration::from_millis(100);

/// The number of failed connection attempts after which a node stops dialing a discovered address. Dialing resumes if
/// the address is discovered again.
pub const LINK_DIAL_ATTEMPTS: u32 = 10;

/// Maximum number of node addresses from mDNS that are accepted at a time.
pub const MDNS_MAX_ADDRESSES: usize = 64;

/// If mDNS discovers no node for this long, all previously discovered addresses are dialed again. This is needed
/// because mDNS reports each address only once.
pub const MDNS_REDIAL_INTERVAL: Duration = Duration::from_secs(10);

/// Interval between DNS lookups of a seed's host name.
pub const LINK_LOOKUP_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of nodes for which an address announced by a peer is remembered.
pub const LINK_MAX_INTRODUCED: usize = 1_024;

/// Maximum number of incoming connections that have not sent their greeting yet.
pub const LINK_MAX_HANDSHAKES: usize = 64;

/// Maximum number of connections kept waiting because another process is already connected with the same node id.
/// Connections beyond this limit are closed.
pub const LINK_MAX_ID_CONFLICTS: usize = 64;

/// Maximum number of rejected peer processes that a node remembers. The oldest entry is evicted first.
pub const LINK_MAX_REFUSED: usize = 64;

/// How long a node with a new data directory waits to be dialed by a member of an existing cluster. This is the longest
/// time that a member needs to redial ([`LINK_DIAL_TIMEOUT`] plus [`LINK_RETRY_MAX`]), plus a safety margin.
pub const LINK_FOREIGN_DIAL_WAIT: Duration = Duration::from_secs(4);

/// How long a node of another cluster is remembered after the last contact. It is redialed several times in that time.
pub const LINK_FOREIGN_EXPIRY: Duration = Duration::from_secs(15);

/// Maximum number of remembered nodes of other clusters, for seeds and again for other addresses. More are ignored.
pub const LINK_FOREIGN_NODES: usize = 16;

/// Maximum number of remembered servers that have dialed without getting a link. More are ignored, so founders that
/// outnumber it must list each other as seeds.
pub const LINK_MAX_CALLERS: usize = 256;

/// The least time between two warnings about the same problem with links.
pub const LINK_WARN_INTERVAL: Duration = Duration::from_secs(30);

const _: () = assert!(
    LINK_FOREIGN_DIAL_WAIT.as_millis() > LINK_DIAL_TIMEOUT.as_millis() + LINK_RETRY_MAX.as_millis()
);

/// Interval between mDNS queries for other nodes.
pub const MDNS_QUERY_INTERVAL: Duration = Duration::from_secs(3);
