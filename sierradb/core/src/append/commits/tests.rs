use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::task::Wake;

use super::*;

const TIMEOUT: Duration = Duration::from_nanos(10);

#[derive(Default)]
struct WakeCounter(AtomicU32);

impl Wake for WakeCounter {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

fn poll(
    commits: &CommitTracker,
    index: u64,
    woken: &Arc<WakeCounter>,
) -> Poll<Result<(), AppendError>> {
    let waker = Waker::from(woken.clone());
    commits.poll(index, Mono(index), &Context::from_waker(&waker))
}

/// Calls the wakers that `work` collects, and returns their number.
fn wakes(work: impl FnOnce(&mut Vec<Waker>)) -> usize {
    let mut wakers = Vec::new();
    work(&mut wakers);
    let count = wakers.len();
    wakers.into_iter().for_each(Waker::wake);
    count
}

fn unknown_after(polled: Poll<Result<(), AppendError>>) -> Option<Duration> {
    match polled {
        Poll::Ready(Err(AppendError::OutcomeUnknown { bucket_id: 3, waited, .. })) => Some(waited),
        _ => None,
    }
}

#[test]
fn a_commit_resolves_all_earlier_entries_and_calls_the_latest_waker() {
    let commits = CommitTracker::new(3, TIMEOUT, 4);
    let [first, second, late] = [(); 3].map(|()| Arc::new(WakeCounter::default()));
    assert_eq!(poll(&commits, 4, &first), Poll::Ready(Ok(())));
    assert!(poll(&commits, 5, &first).is_pending());
    assert!(poll(&commits, 5, &second).is_pending());
    assert!(poll(&commits, 8, &late).is_pending());
    assert_eq!(wakes(|wakers| commits.commit(7, wakers)), 1);
    let count = |woken: &WakeCounter| woken.0.load(Ordering::Relaxed);
    assert_eq!((count(&first), count(&second), count(&late)), (0, 1, 0));
    for index in 5..=7 {
        assert_eq!(poll(&commits, index, &first), Poll::Ready(Ok(())));
    }
    assert!(poll(&commits, 8, &late).is_pending());
}

#[test]
fn a_disk_error_fails_unsynced_entries_and_reports_started_writes_as_unknown() {
    let (commits, woken) = (CommitTracker::new(3, TIMEOUT, 4), Arc::new(WakeCounter::default()));
    for index in 5..=7 {
        assert!(poll(&commits, index, &woken).is_pending());
    }
    let ending = CommitFailure::Poisoned { begun_index: 6, cause: "x".to_owned(), at: Mono(9) };
    assert_eq!(wakes(|wakers| commits.fail_after(5, ending, wakers)), 2);
    assert!(poll(&commits, 5, &woken).is_pending(), "it is being answered");
    assert_eq!(unknown_after(poll(&commits, 6, &woken)), Some(Duration::from_nanos(3)));
    let refused = AppendError::ReadOnly { bucket_id: 3, cause: "x".to_owned() };
    assert_eq!(poll(&commits, 7, &woken), Poll::Ready(Err(refused)));
    assert_eq!(wakes(|wakers| commits.commit(5, wakers)), 1);
    assert_eq!(wakes(|wakers| commits.fail_after(0, CommitFailure::Abandoned, wakers)), 0);
    assert_eq!(poll(&commits, 5, &woken), Poll::Ready(Ok(())));
    assert_eq!(unknown_after(poll(&commits, 6, &woken)), Some(Duration::from_nanos(3)));
}

#[test]
fn entries_still_uncommitted_when_the_database_stops_have_an_unknown_outcome() {
    let (commits, woken) = (CommitTracker::new(3, TIMEOUT, 4), Arc::new(WakeCounter::default()));
    assert!(poll(&commits, 5, &woken).is_pending());
    assert_eq!(wakes(|wakers| commits.fail_after(0, CommitFailure::Abandoned, wakers)), 1);
    assert_eq!(poll(&commits, 4, &woken), Poll::Ready(Ok(())));
    assert_eq!(unknown_after(poll(&commits, 5, &woken)), Some(Duration::ZERO));
}

#[test]
fn an_entry_times_out_even_if_it_was_never_polled() {
    let (commits, woken) = (CommitTracker::new(3, TIMEOUT, 4), Arc::new(WakeCounter::default()));
    assert!(poll(&commits, 5, &woken).is_pending());
    assert!(poll(&commits, 7, &woken).is_pending());
    assert_eq!(wakes(|wakers| commits.expire_overdue(Mono(14), wakers)), 0);
    assert_eq!(wakes(|wakers| commits.expire_overdue(Mono(16), wakers)), 1);
    for (index, waited) in [(5, Some(11)), (6, Some(10)), (7, None)] {
        let waited = waited.map(Duration::from_nanos);
        assert_eq!(unknown_after(poll(&commits, index, &woken)), waited, "{index}");
    }
}

struct Unpark(std::thread::Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Commits entries on one thread and waits for each on another. Returns how many waits finished before one exceeded
/// `patience`.
#[expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a wake that is missed needs two real threads, and their time"
)]
fn woken(
    rounds: u64,
    patience: Duration,
    poll: fn(&CommitTracker, u64, &Context<'_>) -> Poll<Result<(), AppendError>>,
) -> u64 {
    let commits = CommitTracker::new(3, Duration::from_secs(1_000), 0);
    let (waited_for, wait) = std::sync::mpsc::sync_channel(0);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for index in wait {
                let mut wakers = Vec::new();
                commits.commit(index, &mut wakers);
                wakers.into_iter().for_each(Waker::wake);
            }
        });
        let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
        let context = Context::from_waker(&waker);
        for index in 1..=rounds {
            waited_for.send(index).unwrap();
            while poll(&commits, index, &context).is_pending() {
                let begun = std::time::Instant::now();
                std::thread::park_timeout(patience);
                if begun.elapsed() >= patience {
                    drop(waited_for);
                    return index - 1;
                }
            }
        }
        drop(waited_for);
        rounds
    })
}

#[test]
fn a_commit_on_another_thread_never_loses_a_wakeup() {
    const ROUNDS: u64 = 20_000;
    let poll = |commits: &CommitTracker, index, context: &Context<'_>| {
        commits.poll(index, Mono(0), context)
    };
    assert_eq!(woken(ROUNDS, Duration::from_secs(10), poll), ROUNDS);
    // To prove that this test can detect a lost wakeup, check that one is lost with a faulty poll, which does not check
    // again under the lock.
    let hasty = |commits: &CommitTracker, index, context: &Context<'_>| {
        if commits.is_committed(index) {
            return Poll::Ready(Ok(()));
        }
        std::thread::yield_now();
        let call = CommitWaiter { begun: Mono(0), waker: context.waker().clone() };
        commits.lock().waiters.insert(index, call);
        Poll::Pending
    };
    assert!(woken(ROUNDS, Duration::from_millis(200), hasty) < ROUNDS, "the test sees nothing");
}
