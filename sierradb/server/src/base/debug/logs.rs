//! Opens and closes a server's size-bounded debug logs (rings), and records state changes in them.

use std::sync::Arc;

use serde_json::Value as Json;
use sierradb_io::Io;

use crate::base::config::Config;
use crate::base::debug::op_log::{OPS_LOG_NAME, OpLog};
use crate::base::debug::purge::OpLogPurger;
use crate::base::debug::ring::{DIR_NAME, RingLog};

use crate::base::limits::EVENT_RING_BYTES;

pub(crate) const EVENTS_LOG_NAME: &str = "events";

/// A server's debug logs: its state changes and, optionally, its requests.
pub(crate) struct DebugLogs {
    events: RingLog,
    pub(crate) ops: Option<Arc<OpLog>>,
    pub(crate) purge: OpLogPurger,
}

impl DebugLogs {
    /// Opens or creates the debug logs. The caller must hold the lock on the data directory.
    pub(crate) fn start(io: &Io, config: &Config) -> Self {
        let ring = |name, max_bytes| RingLog::start(io, &config.dir, name, max_bytes);
        let ops = (config.op_log_bytes > 0).then(|| {
            let ring = ring(OPS_LOG_NAME, config.op_log_bytes);
            Arc::new(OpLog::new(ring, io.clock().now(), now_us(io)))
        });
        let purge = OpLogPurger::new(io, config.dir.join(DIR_NAME), ops.clone());
        Self { events: ring(EVENTS_LOG_NAME, EVENT_RING_BYTES), ops, purge }
    }

    pub(crate) async fn wait_until_open(&self, io: &Io) {
        self.events.wait_until_open(io).await;
        if let Some(ops) = &self.ops {
            ops.ring().wait_until_open(io).await;
        }
    }

    /// Records `event` with the current time.
    pub(crate) fn record(&self, io: &Io, event: &str, mut fields: Json) {
        if let Some(fields) = fields.as_object_mut() {
            fields.insert("t_us".to_owned(), now_us(io).into());
            fields.insert("event".to_owned(), event.into());
        }
        self.events.push(&fields.to_string());
    }

    /// Flushes and closes the debug logs.
    pub(crate) async fn close(&self, io: &Io) {
        self.events.close(io).await;
        if let Some(ops) = &self.ops {
            ops.ring().close(io).await;
        }
    }
}

fn now_us(io: &Io) -> u64 {
    io.clock().wall_ns() / 1000
}
