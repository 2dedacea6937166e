//! A resumable subscriber to all partitions. It asserts that it receives every event once and in order, across node
//! failures and leader changes.

use std::assert_matches;
use std::collections::BTreeMap;
use std::io::{BufRead, ErrorKind};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::kill::raw::{Connection, PATIENCE, Reply};

/// How often an idle subscriber checks whether the test has published the expected events (`Goal`).
const LOOK: Duration = Duration::from_millis(50);
/// The timeout for receiving an event that is known to be stored.
const LATE: Duration = Duration::from_secs(30);

/// Event ids by partition and sequence.
pub(crate) type Events = BTreeMap<(i64, i64), String>;

/// The events that a subscriber must receive. The test sets this once the writers have stopped.
pub(crate) type Goal = Arc<Mutex<Option<Events>>>;

#[derive(Default)]
pub(crate) struct Follower {
    seen: Events,
}

impl Follower {
    /// Subscribes to the node at `addr` on a new thread, which ends when all events in `goal` have arrived or the
    /// connection is lost.
    pub(crate) fn start(mut self, addr: SocketAddr, goal: &Goal) -> JoinHandle<Self> {
        let goal = Arc::clone(goal);
        std::thread::spawn(move || {
            if let Err(error) = self.follow(addr, &goal) {
                assert!(error.kind() != ErrorKind::TimedOut, "node at {addr}: {error}");
            }
            self
        })
    }

    /// Returns whether the subscriber has received all of `goal`. Panics if it has received any other event.
    pub(crate) fn has_all(&self, goal: &Events) -> bool {
        let is_right = |(place, id): (&(i64, i64), &String)| goal.get(place) == Some(id);
        assert!(self.seen.iter().all(is_right), "a subscriber saw what is not stored");
        self.seen.len() == goal.len()
    }

    /// Returns the next expected sequence of each partition that has delivered events.
    fn positions(&self) -> BTreeMap<i64, i64> {
        self.seen.keys().map(|(partition, sequence)| (*partition, sequence + 1)).collect()
    }

    fn follow(&mut self, addr: SocketAddr, goal: &Goal) -> std::io::Result<()> {
        let mut next = self.positions();
        let map = Vec::from_iter(next.iter().map(|(id, next)| format!("{id}={next}"))).join(" ");
        let from = if next.is_empty() { "0".to_owned() } else { format!("MAP {map} DEFAULT 0") };
        let mut connection = Connection::open(addr)?;
        let reply = connection.try_ask(&format!("EPSUB * FROM {from} PUSH event"))?;
        assert_matches!(reply, Reply::Text(_));
        let mut late_at = None;
        while !self.is_done(goal) {
            if !has_more(&mut connection)? {
                if goal.lock().unwrap().is_some() {
                    let late_at = *late_at.get_or_insert_with(|| Instant::now() + LATE);
                    if Instant::now() > late_at {
                        let text = format!("hangs at {:?}", self.positions());
                        return Err(std::io::Error::new(ErrorKind::TimedOut, text));
                    }
                }
                continue;
            }
            late_at = None;
            let Reply::List(frame) = connection.read()? else { panic!("no frame") };
            let [Reply::Text(kind), _, _, event] = frame.as_slice() else { panic!("{frame:?}") };
            if kind != b"event" {
                return Err(ErrorKind::ConnectionAborted.into()); // the server stops
            }
            let place = (event.number("partition_id"), event.number("partition_sequence"));
            let expected = next.entry(place.0).or_insert(0);
            assert_eq!(place.1, *expected, "partition {} of the node at {addr}", place.0);
            *expected += 1;
            self.seen.insert(place, event.text("event_id"));
        }
        Ok(())
    }

    fn is_done(&self, goal: &Goal) -> bool {
        goal.lock()
            .unwrap()
            .as_ref()
            .is_some_and(|goal| self.seen.len() >= goal.len() && self.has_all(goal))
    }
}

/// Waits briefly for input, and returns whether any has arrived.
fn has_more(connection: &mut Connection) -> std::io::Result<bool> {
    if !connection.0.buffer().is_empty() {
        return Ok(true);
    }
    connection.0.get_mut().set_read_timeout(Some(LOOK))?;
    let has_more = match connection.0.fill_buf() {
        Ok([]) => Err(ErrorKind::UnexpectedEof.into()),
        Ok(_) => Ok(true),
        Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
            Ok(false)
        }
        Err(error) => Err(error),
    };
    connection.0.get_mut().set_read_timeout(Some(PATIENCE))?;
    has_more
}
