//! Routes the pushes of one connection to one queue per subscription.
//!
//! The `redis` crate delivers pushes from the task that reads the socket, so this code must never wait. It does not
//! need to, because each queue has room for a full window. A push can arrive before the reply with its subscription id
//! has been processed; it then waits in an unclaimed queue.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use redis::{PushInfo, PushKind};
use sierradb_protocol::reply::Frame;
use tokio::sync::mpsc;
use uuid::Uuid;

use crate::base::sync::lock;
use crate::connection::convert;

/// Maps subscription ids to their frame queues. Clones share the table.
#[derive(Debug, Clone)]
pub(super) struct PushRoutes {
    capacity: usize,
    table: Arc<Mutex<Table>>,
}

/// The push handler of a connection. Dropping it closes all subscription queues, because after a failed write the
/// `redis` crate drops its push handler without sending a disconnection push.
#[derive(Debug)]
pub(super) struct PushHandler(pub(super) PushRoutes);

impl Drop for PushHandler {
    fn drop(&mut self) {
        self.0.close();
    }
}

#[derive(Debug, Default)]
struct Table {
    by_id: BTreeMap<Uuid, Route>,
    /// Whether the connection is closed, so that no more frames will arrive.
    is_closed: bool,
}

#[derive(Debug)]
struct Route {
    /// The sending half of the queue, or `None` once the queue is closed.
    sender: Option<mpsc::Sender<Frame>>,
    /// The receiving half of the queue, or `None` once the subscription has taken it with `take_queue`.
    unclaimed: Option<mpsc::Receiver<Frame>>,
    /// The total number of skipped events that `trimmed` frames have reported. These frames are summed instead of
    /// queued, because the subscription window does not limit their number.
    trimmed: u64,
}

impl PushRoutes {
    /// Creates a table whose queues hold `capacity` frames each, plus the frame that ends the subscription.
    pub(super) fn new(capacity: usize) -> Self {
        Self { capacity: capacity.saturating_add(1), table: Arc::default() }
    }

    /// Takes the queue of a subscription, including the frames that have already arrived. If the connection is closed,
    /// the queue ends after those frames.
    pub(super) fn take_queue(&self, id: Uuid) -> Option<mpsc::Receiver<Frame>> {
        let mut table = lock(&self.table);
        let is_closed = table.is_closed;
        let route = table.by_id.entry(id).or_insert_with(|| Route::new(self.capacity));
        if is_closed {
            route.sender = None;
        }
        route.unclaimed.take()
    }

    pub(super) fn trimmed_count(&self, id: Uuid) -> u64 {
        lock(&self.table).by_id.get(&id).map_or(0, |route| route.trimmed)
    }

    pub(super) fn remove(&self, id: Uuid) {
        lock(&self.table).by_id.remove(&id);
    }

    /// Routes a push to the queue of its subscription. A disconnection push closes all queues.
    pub(super) fn push(&self, info: PushInfo) {
        let PushInfo { kind, data } = info;
        if kind == PushKind::Disconnection {
            return self.close();
        }
        let Ok(value) = convert::from_redis_value(redis::Value::Push { kind, data }) else {
            return;
        };
        let Ok(frame) = Frame::read(&value) else { return };
        let id = match &frame {
            Frame::Subscribed { .. } => return,
            Frame::Event { subscription_id, .. }
            | Frame::Trimmed { subscription_id, .. }
            | Frame::Ahead { subscription_id, .. }
            | Frame::Ended { subscription_id, .. } => *subscription_id,
        };
        let mut table = lock(&self.table);
        let route = table.by_id.entry(id).or_insert_with(|| Route::new(self.capacity));
        if let Frame::Trimmed { counts, .. } = frame {
            route.trimmed = counts.iter().map(|it| it.1).fold(route.trimmed, u64::saturating_add);
            return;
        }
        let sent = route.sender.as_ref().map(|sender| sender.try_send(frame));
        // A full queue means that the server exceeded the window. Close the queue rather than leave a silent gap. If
        // the receiver was dropped, keep the entry, or the next frame would create a new queue.
        if let Some(Err(mpsc::error::TrySendError::Full(_))) = sent {
            route.sender = None;
        }
    }

    pub(super) fn is_closed(&self) -> bool {
        lock(&self.table).is_closed
    }

    /// Closes all queues, because the connection was lost or abandoned.
    pub(super) fn close(&self) {
        let mut table = lock(&self.table);
        table.is_closed = true;
        table.by_id.values_mut().for_each(|route| route.sender = None);
    }
}

impl Route {
    fn new(capacity: usize) -> Self {
        let (sender, receiver) = mpsc::channel(capacity);
        Self { sender: Some(sender), unclaimed: Some(receiver), trimmed: 0 }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn end_frame(id: Uuid) -> PushInfo {
        let why = redis::Value::BulkString(b"TRYAGAIN server is shutting down".to_vec());
        let id = redis::Value::SimpleString(id.to_string());
        PushInfo { kind: PushKind::Other("end".into()), data: vec![id, redis::Value::Int(0), why] }
    }

    #[test]
    fn a_frame_that_arrives_before_its_subscription_is_registered_is_buffered() {
        let routes = PushRoutes::new(1);
        let id = Uuid::from_u128(1);
        routes.push(end_frame(id));
        let mut queue = routes.take_queue(id).unwrap();
        assert_matches!(queue.try_recv(), Ok(Frame::Ended { .. }));
        assert!(routes.take_queue(id).is_none(), "a queue is claimed once");
        routes.remove(id);
        assert!(routes.take_queue(id).is_some());
    }

    #[test]
    fn the_end_of_the_connection_closes_the_queues() {
        let routes = PushRoutes::new(1);
        let mut queue = routes.take_queue(Uuid::nil()).unwrap();
        routes.push(PushInfo { kind: PushKind::Disconnection, data: vec![] });
        assert_eq!(queue.try_recv(), Err(mpsc::error::TryRecvError::Disconnected));
    }

    #[test]
    fn a_queue_claimed_after_a_disconnect_yields_its_frames_and_then_closes() {
        let routes = PushRoutes::new(1);
        let id = Uuid::from_u128(1);
        routes.push(end_frame(id));
        routes.push(PushInfo { kind: PushKind::Disconnection, data: vec![] });
        let mut queue = routes.take_queue(id).unwrap();
        assert!(queue.try_recv().is_ok());
        assert_eq!(queue.try_recv(), Err(mpsc::error::TryRecvError::Disconnected));
        let mut empty = routes.take_queue(Uuid::nil()).unwrap();
        assert_eq!(empty.try_recv(), Err(mpsc::error::TryRecvError::Disconnected));
    }

    #[test]
    fn a_subscription_queue_that_overflows_is_closed_instead_of_skipping_frames() {
        let routes = PushRoutes::new(1);
        let id = Uuid::from_u128(1);
        let mut queue = routes.take_queue(id).unwrap();
        (0..3).for_each(|_| routes.push(end_frame(id)));
        assert!(queue.try_recv().is_ok() && queue.try_recv().is_ok());
        assert_eq!(queue.try_recv(), Err(mpsc::error::TryRecvError::Disconnected));
    }

    #[test]
    fn unrelated_and_malformed_pushes_are_ignored() {
        let routes = PushRoutes::new(1);
        routes.push(PushInfo { kind: PushKind::Invalidate, data: vec![redis::Value::Nil] });
        routes.push(PushInfo { kind: PushKind::Other("end".into()), data: vec![] });
        assert!(lock(&routes.table).by_id.is_empty());
    }
}
