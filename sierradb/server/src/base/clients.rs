//! The registry of client connections, for `CLIENT LIST` and `CLIENT KILL`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use sierradb_io::{Mono, Shutdown};
use sierradb_net::PushSender;

use crate::base::lost_replies::LostReplies;
use crate::base::mutex::lock;

#[derive(Debug, Default)]
pub(crate) struct Clients {
    last_id: AtomicU64,
    by_id: Mutex<BTreeMap<u64, Arc<Client>>>,
    /// What closed connections have left for the connections that replace them.
    pub(crate) lost_replies: LostReplies,
}

/// The shared state of one client connection. The connection's own task updates it, and `CLIENT` commands on any
/// connection read it.
#[derive(Debug)]
pub(crate) struct Client {
    /// The connection id, which a process never reuses.
    pub(crate) id: u64,
    /// The client's address.
    pub(crate) addr: SocketAddr,
    /// The server's address.
    pub(crate) laddr: SocketAddr,
    /// When the connection was accepted.
    pub(crate) since: Mono,
    /// Cancelled to end the connection.
    pub(crate) kill: Shutdown,
    /// Cancelled once the client has closed its sending side of the connection. It may still read replies.
    pub(crate) closed: Shutdown,
    attributes: Mutex<ClientAttributes>,
    gauges: ClientGauges,
    /// The connection's push queue, used to report how many bytes its subscriptions have pending.
    pushes: PushSender,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct SocketAddrs {
    /// The client's address.
    pub(crate) addr: SocketAddr,
    /// The server's address.
    pub(crate) laddr: SocketAddr,
}

/// The rarely changing attributes of a connection, such as its name and user.
#[derive(Debug, Clone, Default)]
pub(crate) struct ClientAttributes {
    /// The connection name, set by `CLIENT SETNAME`.
    pub(crate) name: String,
    /// The name of the client library, set by `CLIENT SETINFO`.
    pub(crate) lib_name: String,
    /// The version of the client library, set by `CLIENT SETINFO`.
    pub(crate) lib_ver: String,
    /// The authenticated user; `default` before a login.
    pub(crate) user: String,
    /// The users that the connection was logged in as when it subscribed, started a blocking read or began a
    /// transaction. Cleared once all of those operations have ended.
    pub(crate) long_lived_users: BTreeSet<String>,
    /// Whether this connection's own ACL change has taken permissions from one of those users.
    pub(crate) has_revoked_itself: bool,
    /// Whether the connection has ever subscribed or waited for events in a blocking read.
    pub(crate) has_subscribed: bool,
    pub(crate) resp: u64,
}

/// The frequently updated statistics of a connection, mostly atomics to avoid locking.
#[derive(Debug, Default)]
struct ClientGauges {
    last_active_ns: AtomicU64,
    last_command: Mutex<&'static str>,
    /// The subscription counts, in this order: `ESUB` and `EPSUB` together, `SUBSCRIBE`, `PSUBSCRIBE`.
    subscriptions: [AtomicU64; 3],
    query_bytes: AtomicU64,
    reply_bytes: AtomicU64,
    /// The number of commands queued for `EXEC`, plus one; 0 outside `MULTI`.
    queued: AtomicU64,
    sent_bytes: AtomicU64,
    received_bytes: AtomicU64,
    /// Whether the connection is receiving a large request, and so occupies one of the server's limited upload slots.
    is_uploading: AtomicBool,
}

/// Selects connections for `CLIENT KILL` and `CLIENT LIST`. All given conditions must match.
#[derive(Debug, Clone, Default)]
pub(crate) struct ClientSelector {
    pub(crate) ids: Option<Vec<u64>>,
    pub(crate) addr: Option<String>,
    pub(crate) laddr: Option<String>,
    /// Selects the client type `pubsub` (true) or `normal` (false). `None` matches both.
    pub(crate) is_pubsub: Option<bool>,
    pub(crate) user: Option<String>,
    /// Makes the filter match nothing, for client types that SierraDB does not have.
    pub(crate) matches_none: bool,
    pub(crate) except: Option<u64>,
}

impl Clients {
    pub(crate) fn register(&self, ends: SocketAddrs, pushes: PushSender, now: Mono) -> Arc<Client> {
        let SocketAddrs { addr, laddr } = ends;
        let id = self.last_id.fetch_add(1, Ordering::Relaxed) + 1;
        let client = Arc::new(Client {
            id,
            addr,
            laddr,
            since: now,
            kill: Shutdown::new(),
            closed: Shutdown::new(),
            attributes: Mutex::default(),
            gauges: ClientGauges::default(),
            pushes,
        });
        client.gauges.last_active_ns.store(now.0, Ordering::Relaxed);
        lock(&self.by_id).insert(id, Arc::clone(&client));
        client
    }

    pub(crate) fn unregister(&self, id: u64) {
        lock(&self.by_id).remove(&id);
    }

    pub(crate) fn kill_all(&self) {
        self.all().iter().for_each(|client| client.kill.cancel());
    }

    /// Closes the connections that have subscribed or made a blocking read, so that their clients reconnect and their
    /// requests are validated again.
    pub(crate) fn kill_subscribers(&self) {
        let clients = self.matching(&ClientSelector::default()).into_iter();
        let followers = clients.filter(|client| client.with_attributes(|it| it.has_subscribed));
        followers.for_each(|client| client.kill.cancel());
    }

    pub(crate) fn subscribed_count(&self) -> usize {
        self.all().iter().filter(|client| client.subscription_count() > 0).count()
    }

    pub(crate) fn subscription_count(&self) -> u64 {
        self.all().iter().map(|client| client.subscription_count()).sum()
    }

    /// Returns the connections that match `filter`, in ascending id order.
    pub(crate) fn matching(&self, filter: &ClientSelector) -> Vec<Arc<Client>> {
        self.all().into_iter().filter(|client| filter.matches(client)).collect()
    }

    fn all(&self) -> Vec<Arc<Client>> {
        lock(&self.by_id).values().cloned().collect()
    }
}

impl Client {
    pub(crate) fn with_attributes<T>(&self, with: impl FnOnce(&mut ClientAttributes) -> T) -> T {
        with(&mut lock(&self.attributes))
    }

    pub(crate) fn record_activity(&self, now: Mono) {
        self.gauges.last_active_ns.store(now.0, Ordering::Relaxed);
    }

    /// Records the upper-case name of the latest command.
    pub(crate) fn record_command(&self, command: &'static str) {
        *lock(&self.gauges.last_command) = command;
    }

    pub(crate) fn set_buffered_bytes(&self, query_bytes: usize, reply_bytes: usize) {
        self.gauges.query_bytes.store(to_u64(query_bytes), Ordering::Relaxed);
        self.gauges.reply_bytes.store(to_u64(reply_bytes), Ordering::Relaxed);
    }

    /// Records how many commands are queued for `EXEC`; `None` outside `MULTI`.
    pub(crate) fn set_queued(&self, commands: Option<usize>) {
        let queued = commands.map_or(0, |commands| to_u64(commands).saturating_add(1));
        self.gauges.queued.store(queued, Ordering::Relaxed);
    }

    pub(crate) fn is_in_transaction(&self) -> bool {
        self.gauges.queued.load(Ordering::Relaxed) > 0
    }

    pub(crate) fn set_sent_bytes(&self, bytes: u64) {
        self.gauges.sent_bytes.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn sent_bytes(&self) -> u64 {
        self.gauges.sent_bytes.load(Ordering::Relaxed)
    }

    /// `is_uploading` says that the connection has an upload slot, a permit to receive a large request.
    pub(crate) fn set_received_bytes(&self, bytes: u64, is_uploading: bool) {
        self.gauges.received_bytes.store(bytes, Ordering::Relaxed);
        self.gauges.is_uploading.store(is_uploading, Ordering::Relaxed);
    }

    /// Returns the total bytes read from the socket, or `None` if the connection has no upload slot.
    pub(crate) fn uploaded_bytes(&self) -> Option<u64> {
        let gauges = &self.gauges;
        let is_uploading = gauges.is_uploading.load(Ordering::Relaxed);
        is_uploading.then(|| gauges.received_bytes.load(Ordering::Relaxed))
    }

    /// Returns the bytes of replies and pushes that are waiting to be sent.
    pub(crate) fn unsent_bytes(&self) -> usize {
        let replies = self.gauges.reply_bytes.load(Ordering::Relaxed);
        usize::try_from(replies).unwrap_or(usize::MAX).saturating_add(self.pushes.waiting_bytes())
    }

    pub(crate) fn set_subscriptions(&self, counts: SubscriptionCounts) {
        let counts = [counts.events, counts.channels, counts.patterns];
        for (gauge, count) in self.gauges.subscriptions.iter().zip(counts) {
            gauge.store(to_u64(count), Ordering::Relaxed);
        }
    }

    pub(crate) fn subscription_count(&self) -> u64 {
        self.gauges.subscriptions.iter().map(|gauge| gauge.load(Ordering::Relaxed)).sum()
    }

    /// Formats the connection's line in `CLIENT LIST`, including the newline.
    pub(crate) fn info_line(&self, now: Mono) -> String {
        let named = lock(&self.attributes).clone();
        let gauges = &self.gauges;
        let get = |gauge: &AtomicU64| gauge.load(Ordering::Relaxed);
        let idle = now.since(Mono(get(&gauges.last_active_ns))).as_secs();
        let command = *lock(&gauges.last_command);
        let [events, channels, patterns] = gauges.subscriptions.each_ref().map(get);
        let queued = get(&gauges.queued);
        let flags = match (self.subscription_count() > 0, queued > 0) {
            (false, false) => "N",
            (true, false) => "P",
            (false, true) => "x",
            (true, true) => "Px",
        };
        let multi = queued.checked_sub(1).map_or_else(|| "-1".to_owned(), |it| it.to_string());
        let mut line = String::with_capacity(256);
        // Writing into a String cannot fail.
        let written = writeln!(
            line,
            "id={} addr={} laddr={} name={} age={} idle={idle} flags={flags} db=0 sub={} psub={} esub={} \
             multi={multi} qbuf={} omem={} cmd={} user={} resp={} lib-name={} lib-ver={}",
            self.id,
            self.addr,
            self.laddr,
            named.name,
            now.since(self.since).as_secs(),
            channels,
            patterns,
            events,
            get(&gauges.query_bytes),
            self.unsent_bytes(),
            if command.is_empty() { "NULL".to_owned() } else { command.to_ascii_lowercase() },
            named.user,
            named.resp,
            named.lib_name,
            named.lib_ver,
        );
        written.map_or_else(|_| String::new(), |()| line)
    }
}

impl ClientSelector {
    fn matches(&self, client: &Client) -> bool {
        let same = |wanted: &Option<String>, addr: SocketAddr| {
            wanted.as_ref().is_none_or(|wanted| *wanted == addr.to_string())
        };
        let is_user = |user: &String| client.with_attributes(|it| it.user == *user);
        !self.matches_none
            && self.except != Some(client.id)
            && self.ids.as_ref().is_none_or(|ids| ids.contains(&client.id))
            && self.user.as_ref().is_none_or(is_user)
            && same(&self.addr, client.addr)
            && same(&self.laddr, client.laddr)
            && self.is_pubsub.is_none_or(|wanted| wanted == (client.subscription_count() > 0))
    }
}

fn to_u64(len: usize) -> u64 {
    u64::try_from(len).unwrap_or(u64::MAX)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct SubscriptionCounts {
    /// Subscriptions created by `ESUB` and `EPSUB`.
    pub(crate) events: usize,
    /// Channel subscriptions created by `SUBSCRIBE`.
    pub(crate) channels: usize,
    /// Pattern subscriptions created by `PSUBSCRIBE`.
    pub(crate) patterns: usize,
}

impl SubscriptionCounts {
    pub(crate) fn pubsub_count(self) -> usize {
        self.channels + self.patterns
    }

    pub(crate) fn total(self) -> usize {
        self.events + self.pubsub_count()
    }
}

#[cfg(test)]
mod tests {
    use sierradb_net::OutputBuffer;

    use super::*;

    fn register_client(clients: &Clients, port: u16) -> Arc<Client> {
        let addr = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let ends = SocketAddrs { addr: addr(port), laddr: addr(9090) };
        clients.register(ends, OutputBuffer::new().push_sender(), Mono(0))
    }

    #[test]
    fn a_client_list_line_has_every_field_in_order() {
        let clients = Clients::default();
        let client = register_client(&clients, 5);
        client.with_attributes(|named| {
            named.name = "n".into();
            named.resp = 3;
            named.user = "default".into();
        });
        client.record_activity(Mono(2_000_000_000));
        client.record_command("CLIENT");
        client.set_buffered_bytes(7, 8);
        assert_eq!(
            client.info_line(Mono(5_000_000_000)),
            "id=1 addr=127.0.0.1:5 laddr=127.0.0.1:9090 name=n age=5 idle=3 flags=N db=0 sub=0 psub=0 \
             esub=0 multi=-1 qbuf=7 omem=8 cmd=client user=default resp=3 lib-name= lib-ver=\n"
        );
    }

    #[test]
    fn a_filter_matches_only_if_all_conditions_hold() {
        let clients = Clients::default();
        let (one, two) = (register_client(&clients, 1), register_client(&clients, 2));
        two.set_subscriptions(SubscriptionCounts { events: 1, ..SubscriptionCounts::default() });
        let ids = |filter: &ClientSelector| -> Vec<u64> {
            clients.matching(filter).iter().map(|client| client.id).collect()
        };
        assert_eq!(ids(&ClientSelector::default()), [1, 2]);
        assert_eq!(ids(&ClientSelector { except: Some(one.id), ..ClientSelector::default() }), [2]);
        assert_eq!(
            ids(&ClientSelector { is_pubsub: Some(true), ..ClientSelector::default() }),
            [2]
        );
        let mixed = ClientSelector {
            laddr: Some("127.0.0.1:9090".into()),
            addr: Some("127.0.0.1:1".into()),
            ..ClientSelector::default()
        };
        assert_eq!(ids(&mixed), [1]);
        assert!(
            ids(&ClientSelector { matches_none: true, ..ClientSelector::default() }).is_empty()
        );
        clients.unregister(1);
        assert_eq!((clients.subscription_count(), clients.subscribed_count()), (1, 1));
    }
}
