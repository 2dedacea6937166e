//! Records when each message was sent, and when it arrived or was lost.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use turmoil::{Protocol, Segment, Sim};

use crate::trace::{Actor, Trace};

/// A message in flight: its sender, its receiver and its sequence number on the connection.
type Message = (SocketAddr, SocketAddr, u64);

pub(super) type ActorsByIp = BTreeMap<IpAddr, Actor>;

#[derive(Debug, Default)]
pub(super) struct MessageTracer {
    sent: BTreeMap<Message, (u64, u64)>,
}

impl MessageTracer {
    /// Inspects all links after the step that ended at `now_us`, and traces the messages that are no longer in flight.
    pub(super) fn poll_links(
        &mut self,
        sim: &Sim<'_>,
        names: &ActorsByIp,
        trace: &mut Trace,
        now_us: u64,
    ) {
        let mut under_way = BTreeMap::new();
        sim.links(|links| {
            for message in links.flatten() {
                let (from, to) = message.pair();
                let (number, bytes) = match message.protocol() {
                    Protocol::Tcp(Segment::Data(number, bytes)) => (*number, bytes.len() as u64),
                    Protocol::Tcp(Segment::Fin(number)) => (*number, 0),
                    Protocol::Tcp(Segment::Syn(_) | Segment::Rst) | Protocol::Udp(_) => continue,
                };
                let message = (from, to, number);
                let known = self.sent.remove(&message).unwrap_or((now_us, bytes));
                under_way.insert(message, known);
            }
        });
        for ((from, to, _), (sent_us, bytes)) in std::mem::replace(&mut self.sent, under_way) {
            let actor = |addr: SocketAddr| names.get(&addr.ip()).copied().unwrap_or(Actor::World);
            trace.record_message(sent_us, now_us, actor(from), actor(to), bytes);
        }
    }
}
