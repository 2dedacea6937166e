//! The queue of logins whose passwords must be hashed.
//!
//! After startup, a stored password is known only by its Argon2id hash until somebody logs in with it. Each check takes
//! tens of milliseconds and much memory, so one thread does them all. It orders the logins so that wrong passwords do
//! not delay a correct password:
//!
//! - A login leaves the queue without hashing if its result is now cached or its connection is gone.
//! - Logins whose address, user and connection have fewer recent failures run first. Ties alternate between the newest
//!   and the oldest login, so a new login overtakes an earlier burst, and no login starves.
//! - A half-closed client may still read the reply, but has usually disconnected. Its login runs last, and not within
//!   [`CLOSED_LOGIN_PAUSE`] of a failure. Most such connections end before then.
//!
//! The queue holds at most one login for each connection.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use sierradb_io::{Io, Mono, TaskName};
use tokio::sync::oneshot;

use super::password::PasswordDigest;
use super::user::User;
use crate::base::clients::Client;
use crate::base::knobs::FAILED_HASHES_KEPT;
use crate::base::limits::{CLOSED_LOGIN_PAUSE, LOGIN_GRACE};
use crate::base::mutex::lock;

/// A login attempt whose password must be hashed before it can be checked.
pub(super) struct Login {
    pub(super) client: Arc<Client>,
    pub(super) user: Arc<User>,
    pub(super) password: Bytes,
    pub(super) guess: PasswordDigest,
}

/// Hashes the passwords of logins, one at a time.
#[derive(Default)]
pub(super) struct LoginHasher {
    queue: Mutex<Queue>,
}

#[derive(Default)]
struct Queue {
    /// The queued logins, oldest first. Dropping a sender wakes the task that waits for that login.
    waiting: Vec<(Login, oneshot::Sender<()>)>,
    /// The most recent logins whose hashed password was wrong, newest last.
    failures: VecDeque<FailedLogin>,
    has_thread: bool,
    takes_oldest: bool,
}

struct FailedLogin {
    at: Mono,
    address: IpAddr,
    user: String,
    client: u64,
}

enum WorkerAction {
    Hash(Login, oneshot::Sender<()>),
    /// Only logins from half-closed connections remain, and they are delayed because of a recent failure.
    Wait,
    /// The queue is empty, and the thread ends.
    End,
}

impl LoginHasher {
    /// Queues a login, and waits until its password has been verified. The result is cached in the `User`.
    pub(super) async fn verify(self: Arc<Self>, io: Io, login: Login) {
        let (done, wait) = oneshot::channel();
        let had_thread = {
            let mut queue = lock(&self.queue);
            queue.waiting.push((login, done));
            std::mem::replace(&mut queue.has_thread, true)
        };
        if !had_thread {
            let name = TaskName { role: "password", key: 0 };
            io.spawner().dedicated(name, Box::pin(self.run_worker(io.clone())));
        }
        wait.await.unwrap_or_default();
    }

    async fn run_worker(self: Arc<Self>, io: Io) {
        loop {
            if lock(&self.queue).has_just_failed(io.clock().now()) {
                // Pause, so that a client that disconnects right after sending its login is detected as closed.
                io.sleep(LOGIN_GRACE).await;
            }
            let next = lock(&self.queue).next_action(io.clock().now());
            match next {
                WorkerAction::Hash(login, _done) => {
                    login.user.verify_and_cache(&login.password);
                    if !login.user.accepts_password(&login.guess) {
                        lock(&self.queue).record_failure(&login, io.clock().now());
                    }
                }
                WorkerAction::Wait => {}
                WorkerAction::End => return,
            }
        }
    }
}

impl Queue {
    fn next_action(&mut self, now: Mono) -> WorkerAction {
        self.waiting
            .retain(|(login, done)| !done.is_closed() && login.user.needs_hash(&login.guess));
        self.takes_oldest = !self.takes_oldest;
        let ranked = self.waiting.iter().map(|(login, _)| self.rank(login)).enumerate();
        let best = match self.takes_oldest {
            true => ranked.min_by_key(|(_, rank)| *rank),
            false => ranked.rev().min_by_key(|(_, rank)| *rank),
        };
        match best {
            Some((_, rank)) if rank.is_closed && self.has_just_failed(now) => WorkerAction::Wait,
            Some((at, _)) => {
                let (login, done) = self.waiting.remove(at);
                WorkerAction::Hash(login, done)
            }
            None => {
                self.has_thread = false;
                WorkerAction::End
            }
        }
    }

    fn rank(&self, login: &Login) -> LoginRank {
        let mut rank =
            LoginRank { is_closed: login.client.closed.is_cancelled(), ..LoginRank::default() };
        if rank.is_closed {
            return rank; // skip the counting, because closed logins are re-ranked often
        }
        for failure in &self.failures {
            rank.address_failures += usize::from(failure.address == login.client.addr.ip());
            rank.user_failures += usize::from(failure.user == login.user.name);
            rank.own_failures += usize::from(failure.client == login.client.id);
        }
        rank
    }

    fn record_failure(&mut self, login: &Login, at: Mono) {
        if self.failures.len() == FAILED_HASHES_KEPT.get() {
            self.failures.pop_front();
        }
        let Login { client, user, .. } = login;
        let (address, user) = (client.addr.ip(), user.name.clone());
        self.failures.push_back(FailedLogin { at, address, user, client: client.id });
    }

    fn has_just_failed(&self, now: Mono) -> bool {
        self.failures.back().is_some_and(|failure| now.since(failure.at) < CLOSED_LOGIN_PAUSE)
    }
}

/// The priority of a waiting login. The lowest goes first, and fields are compared in declaration order.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct LoginRank {
    is_closed: bool,
    address_failures: usize,
    user_failures: usize,
    own_failures: usize,
}

#[cfg(test)]
#[cfg(feature = "argon2")]
mod tests {

    use std::net::SocketAddr;

    use sierradb_io::sim::run;
    use sierradb_net::OutputBuffer;

    use super::*;
    use crate::base::clients::{Clients, SocketAddrs};

    const HASH: &str = "#$argon2id$v=19$m=8,t=1,p=1$c2FsdHNhbHQ$aGFzaGhhc2hoYXNoaGFzaA";

    #[derive(Default)]
    struct Fixture {
        queue: Queue,
        clients: Clients,
        waits: Vec<oneshot::Receiver<()>>,
    }

    impl Fixture {
        fn push(&mut self, user: &Arc<User>, host: u8, password: &str) -> Arc<Client> {
            let addr = SocketAddr::from(([127, 0, 0, host], 1));
            let ends = SocketAddrs { addr, laddr: addr };
            let client = self.clients.register(ends, OutputBuffer::new().push_sender(), Mono(0));
            let (password, guess) =
                (password.to_owned().into(), PasswordDigest::new(password.as_bytes()));
            let login =
                Login { client: Arc::clone(&client), user: Arc::clone(user), password, guess };
            let (done, wait) = oneshot::channel();
            self.queue.waiting.push((login, done));
            self.waits.push(wait);
            client
        }

        /// Processes the queue at time `now`, recording every login as failed. Returns the passwords in the order in
        /// which they were hashed.
        fn drain_queue(&mut self, now: Mono) -> Vec<Bytes> {
            let mut hashed = Vec::new();
            while let WorkerAction::Hash(login, _) = self.queue.next_action(now) {
                login.user.verify_and_cache(&login.password);
                self.queue.record_failure(&login, now);
                hashed.push(login.password);
            }
            hashed
        }
    }

    fn user(name: &'static str) -> Arc<User> {
        run(0, |host| async move {
            let mut user = User::new(name.as_bytes()).unwrap();
            user.apply_setuser(&host.boot(), &["on".into(), HASH.into()]).unwrap();
            Arc::new(user)
        })
    }

    #[test]
    fn repeated_wrong_password_is_hashed_only_once() {
        let (mut scene, ann) = (Fixture::default(), user("ann"));
        (0..60).for_each(|_| drop(scene.push(&ann, 1, "old")));
        assert_eq!(scene.drain_queue(Mono(0)), ["old"]);
    }

    #[test]
    fn unrelated_or_new_login_is_hashed_ahead_of_a_queued_burst_of_wrong_passwords() {
        let (mut scene, ann, bob) = (Fixture::default(), user("ann"), user("bob"));
        (0..30).for_each(|nth| drop(scene.push(&ann, 1, &format!("before {nth}"))));
        scene.push(&bob, 1, "other user");
        scene.push(&ann, 2, "other address");
        (0..30).for_each(|nth| drop(scene.push(&ann, 1, &format!("after {nth}"))));
        scene.push(&ann, 1, "newest");
        let hashed = scene.drain_queue(Mono(0));
        assert_eq!(hashed[..4], ["before 0", "other address", "other user", "newest"]);
    }

    #[test]
    fn hasher_delays_half_closed_clients_after_a_failed_login_and_skips_disconnected_clients() {
        let (mut scene, ann) = (Fixture::default(), user("ann"));
        (0..60).for_each(|nth| scene.push(&ann, 1, &format!("closed {nth}")).closed.cancel());
        scene.push(&ann, 1, "open");
        assert_eq!(scene.drain_queue(Mono(0)), ["open"]);
        assert_eq!(scene.drain_queue(Mono(0) + CLOSED_LOGIN_PAUSE).len(), 1);
        scene.waits.clear();
        assert!(matches!(scene.queue.next_action(Mono(u64::MAX)), WorkerAction::End));
    }
}
