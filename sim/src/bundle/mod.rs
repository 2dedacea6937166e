//! Analyses and replays the archives that `sierradb debug-bundle` writes.
//!
//! 1. [`load`] unpacks an untrusted archive and checks its hashes, and [`record`] reads its request log.
//! 2. [`data`] checks the recorded replies against the bundled log, and crashes recovery at each of its disk
//!    operations.
//! 3. [`replay`] sends the recorded requests to a simulated server, one at a time in the order that `plan` gives them.
//!    `compare` compares each reply with the record, and `checker` passes it to the checkers. The [`report`] accounts for
//!    every request.
//! 4. [`variations`] converts the pattern of appends, reads and faults into whole-system simulations
//!    (`--lane everything`), in which the connections run concurrently.
//!
//! A new command is replayed and compared without any code here. The report lists it as unchecked until `checker` knows it.
//!
//! Steps 3 and 4 need the request log (`debug.op_log_bytes`), which every erasure clears. Step 3 needs `--data full`
//! once a segment is sealed, and judges neither subscriptions nor the order between partitions. Step 4 tries 100
//! variations (`--seeds`). Users, and the groups and retention rules from before the record, are not restored.
//!
//! Only a violation is a failure. A reply can differ from the record because the bug is fixed, requests overlapped, or
//! a group delivered its partitions in another order.

mod checker;
mod compare;
mod connection;
pub mod data;
pub mod load;
mod plan;
pub mod record;
pub mod replay;
pub mod report;
mod settings;
mod translate;
mod values;
pub mod variations;
