use std::fmt::{Debug, Write};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use raft::eraftpb::{Entry, MessageType};
use sierradb::internal::replica::{LogStart, Membership, ReplicaEntry, Standing};
use tracing::{Dispatch, span};

use super::{ChangeProposal, Effect, Input, Message, Replica};
use crate::base::knobs::{MAX_HELD, MAX_MESSAGE_BYTES, MAX_UNSTORED};
use crate::base::limits::{ELECTION_FIRST_TICK, ELECTION_SPREAD_TICKS};

/// Returns replica 2's reply to `message`, if it needs one. Replica 2 accepts every vote request and append.
fn agree(message: &Message) -> Option<Message> {
    let msg_type = match message.get_msg_type() {
        MessageType::MsgRequestPreVote => MessageType::MsgRequestPreVoteResponse,
        MessageType::MsgRequestVote => MessageType::MsgRequestVoteResponse,
        MessageType::MsgAppend => MessageType::MsgAppendResponse,
        _ => return None,
    };
    let index = message.entries.last().map_or(message.index, |last| last.index);
    let (from, to, term) = (message.to, message.from, message.term);
    Some(Message { msg_type, from, to, term, index, ..Message::default() })
}

/// Steps the replica until it is idle. Returns the messages to replica 2, and the term if the replica began to lead.
fn settle(replica: &mut Replica, input: Input) -> (Vec<Message>, Option<u64>) {
    let (mut inputs, mut sent, mut led) = (vec![input], Vec::new(), None);
    while let Some(input) = inputs.pop() {
        let mut effects = Vec::new();
        replica.step(input, &mut effects);
        for effect in effects {
            match effect {
                Effect::Store(order) => inputs.push(Input::Stored(order.ticket)),
                Effect::Send(message) if message.to == 2 => {
                    inputs.extend(agree(&message).map(Input::Peer));
                    sent.push(message);
                }
                Effect::Lead(term) => led = Some(term),
                _ => {}
            }
        }
    }
    (sent, led)
}

/// Creates replica 1 of a group of three voters.
fn replica() -> Replica {
    replica_of(Membership::first(vec![1, 2, 3]))
}

/// Creates replica 1, with only the initial entry in its log.
#[expect(clippy::disallowed_types, reason = "`tracing` keeps its state for the whole process")]
fn replica_of(members: Membership) -> Replica {
    // With fewer than two subscribers, `tracing` lets the first thread that reaches a log statement disable it for all
    // threads. So two are registered before any test steps a replica.
    static SUBSCRIBERS: std::sync::OnceLock<[Dispatch; 2]> = std::sync::OnceLock::new();
    SUBSCRIBERS.get_or_init(|| [(); 2].map(|()| Dispatch::new(Logged::default())));
    let start = LogStart {
        replica: 1,
        voters: members.voters.clone(),
        term: 1,
        vote: 0,
        committed: 1,
        open: Vec::new(),
        last: (1, 1),
        terms: vec![(1, 1)],
        standing: Standing::Sound,
    };
    Replica::new(&start, members, 1, 1, 1)
}

/// Returns an append from the leader of term 2 that follows index `before`, with one entry or none.
fn from_leader(before: u64, has_entry: bool) -> Message {
    let log_term = if before == 1 { 1 } else { 2 };
    let entry = |index| Entry { index, term: 2, data: vec![7; 100].into(), ..Entry::default() };
    Message {
        msg_type: MessageType::MsgAppend,
        from: 2,
        to: 1,
        term: 2,
        log_term,
        index: before,
        entries: has_entry.then(|| entry(before + 1)).into_iter().collect(),
        ..Message::default()
    }
}

fn heartbeat() -> Message {
    let msg_type = MessageType::MsgHeartbeat;
    Message { msg_type, from: 2, to: 1, term: 2, commit: 1, ..Message::default() }
}

#[test]
fn pending_writes_and_replies_stay_bounded_on_a_stalled_disk() {
    let (mut replica, mut effects) = (replica(), Vec::new());
    for before in 1..10_000 {
        replica.step(Input::Peer(from_leader(before, true)), &mut effects);
        replica.step(Input::Peer(from_leader(before, false)), &mut effects);
        replica.step(Input::Peer(heartbeat()), &mut effects);
    }
    let tickets = effects.iter().filter_map(|effect| match effect {
        Effect::Store(order) => Some(order.ticket),
        _ => None,
    });
    let tickets: Vec<u64> = tickets.collect();
    assert!(tickets.len() <= MAX_UNSTORED.get(), "{} orders", tickets.len());

    // Once the writes complete, the replica acknowledges them and requests the entries that it dropped.
    effects.clear();
    let last = tickets.iter().copied().max().unwrap();
    replica.step(Input::Stored(last), &mut effects);
    replica.step(Input::Peer(from_leader(10_000, true)), &mut effects);
    replica.step(Input::Stored(u64::MAX), &mut effects);
    let answers = effects.iter().filter_map(|effect| match effect {
        Effect::Send(message) => Some(message),
        _ => None,
    });
    let answers: Vec<&Message> = answers.collect();
    assert!(answers.len() <= MAX_HELD.get() + 1, "{} answers", answers.len());
    let (refusal, done) = answers.split_last().unwrap();
    let stored = done.iter().map(|answer| answer.index).max();
    assert!(refusal.reject && stored > Some(1) && stored == Some(refusal.reject_hint));
}

#[test]
fn a_batch_of_entries_is_split_into_messages_of_bounded_size() {
    let mut replica = replica();
    let mut ticks = 0..=ELECTION_FIRST_TICK + ELECTION_SPREAD_TICKS;
    let term = ticks.find_map(|_| settle(&mut replica, Input::Tick).1).expect("it is elected");
    let entry =
        |index, len| ReplicaEntry::from_checked_frame((index, term), Bytes::from(vec![7; len]));
    // Index 2 is the new term's no-op. One of these entries exceeds the message size limit by itself.
    let lens = [100_000, 100_000, 100_000, 400_000, 10];
    let planned = (3..).zip(lens).map(|(index, len)| entry(index, len)).collect();
    let (sent, _) = settle(&mut replica, Input::Planned(planned));
    let appends = sent.iter().filter(|it| !it.entries.is_empty());
    let carried: Vec<Vec<usize>> =
        appends.map(|it| it.entries.iter().map(|entry| entry.data.len()).collect()).collect();
    assert_eq!(carried.concat(), lens, "each once, in order");
    for lens in carried {
        let bytes = u64::try_from(lens.iter().sum::<usize>()).unwrap();
        assert!(lens.len() == 1 || bytes <= MAX_MESSAGE_BYTES.get(), "{lens:?}");
    }
}

#[test]
fn a_leader_sends_a_new_commit_index_once_and_only_to_followers_that_have_the_entry() {
    let mut replica = replica();
    let mut ticks = 0..=ELECTION_FIRST_TICK + ELECTION_SPREAD_TICKS;
    ticks.find_map(|_| settle(&mut replica, Input::Tick).1).expect("it is elected");
    let mut effects = Vec::new();
    replica.send_commit_index(&mut effects);
    replica.send_commit_index(&mut effects);
    // Index 2 is the new term's no-op, which replica 3 has not acknowledged.
    assert!(matches!(effects.as_slice(), [Effect::Send(it)] if (it.to, it.commit) == (2, 2)));
}

/// After a power loss, the replica would not remember the term, and could vote for another leader in it.
#[test]
fn a_sole_voter_does_not_act_as_the_leader_before_its_vote_is_durable() {
    let mut replica = replica_of(Membership { learners: vec![2], ..Membership::first(vec![1]) });
    let mut effects = Vec::new();
    replica.start(&mut effects);
    (0..10).for_each(|_| replica.step(Input::Tick, &mut effects));
    let [Effect::Store(order)] = effects.as_slice() else { panic!("it did more than store") };
    assert_eq!((order.vote, replica.leadership().leader), (Some((2, 1)), 0));

    let (sent, led) = settle(&mut replica, Input::Stored(order.ticket));
    assert_eq!((led, replica.leadership().leader), (Some(2), 1));
    assert!(sent.iter().any(|message| !message.entries.is_empty()), "{sent:?}");
}

fn with_learner() -> Membership {
    Membership { number: 1, learners: vec![1 << 32 | 4], ..Membership::first(vec![1, 2, 3]) }
}

#[test]
fn a_membership_change_waits_for_in_flight_entries_and_then_appends_resume() {
    let mut replica = replica();
    let mut ticks = 0..=ELECTION_FIRST_TICK + ELECTION_SPREAD_TICKS;
    let term = ticks.find_map(|_| settle(&mut replica, Input::Tick).1).expect("it is elected");
    let proposal = ChangeProposal { term, next: with_learner(), table: None };
    let mut effects = Vec::new();
    let planned = ReplicaEntry::from_checked_frame((3, term), Bytes::from(vec![7; 100]));
    replica.step(Input::Planned(vec![planned]), &mut effects);
    replica.step(Input::Propose(proposal.clone()), &mut effects);
    assert!(matches!(effects.last(), Some(Effect::Follow)) && replica.uncommitted_count() == 1);
    let mut led = None;
    for effect in effects {
        let input = match effect {
            Effect::Store(order) => Some(Input::Stored(order.ticket)),
            Effect::Send(message) if message.to == 2 => agree(&message).map(Input::Peer),
            _ => None,
        };
        led = led.or(input.and_then(|input| settle(&mut replica, input).1));
    }
    assert_eq!((led, &replica.members), (Some(term), &Membership { index: 4, ..with_learner() }));
    let (sent, led) = settle(&mut replica, Input::Propose(proposal));
    assert!(sent.is_empty() && led.is_none(), "it was made for the members before");
}

#[test]
fn a_replica_does_not_campaign_with_an_unapplied_membership_change() {
    let change = ReplicaEntry::change(2, &Membership { index: 2, ..with_learner() }, &[]);
    let entries = vec![crate::replica::log_storage::into_raft(change)].into();
    let message = Message { commit: 2, entries, ..from_leader(1, false) };
    let (mut replica, mut effects) = (replica(), Vec::new());
    replica.step(Input::Peer(message), &mut effects);
    let stands = |replica: &mut Replica| {
        (0..40).for_each(|_| replica.step(Input::Tick, &mut Vec::new()));
        replica.node.raft.state == raft::StateRole::PreCandidate
    };
    assert!(!stands(&mut replica), "its disk is slow, so the change is not applied");
    replica.step(Input::Stored(1), &mut effects);
    assert!(replica.members.number == 1 && stands(&mut replica));
}

/// A leadership transfer to an unresponsive voter must not pause appends. Otherwise repeated transfers to a lost voter
/// would keep the bucket from replacing that voter. The simulator reproduces this with seed 0x17d in lane 4.
#[test]
fn a_transfer_to_an_unresponsive_voter_does_not_pause_appends() {
    let mut replica = replica();
    let mut ticks = 0..=ELECTION_FIRST_TICK + ELECTION_SPREAD_TICKS;
    let term = ticks.find_map(|_| settle(&mut replica, Input::Tick).1).expect("it is elected");
    for _ in 0..crate::base::limits::SILENT_TICKS {
        let alive = Message { msg_type: MessageType::MsgHeartbeatResponse, term, ..heartbeat() };
        settle(&mut replica, Input::Peer(alive));
        settle(&mut replica, Input::Tick);
    }
    settle(&mut replica, Input::Transfer(3));
    assert_eq!(replica.planning, Some(term));
    settle(&mut replica, Input::Transfer(2));
    assert_eq!(replica.planning, None);
}

/// Collects all fields of all log lines.
#[derive(Clone, Default)]
struct Logged(Arc<Mutex<String>>);

impl tracing::Subscriber for Logged {
    fn enabled(&self, _: &tracing::Metadata<'_>) -> bool {
        true
    }

    fn event(&self, event: &tracing::Event<'_>) {
        event.record(&mut |field: &tracing::field::Field, value: &dyn Debug| {
            writeln!(self.0.lock().unwrap(), "{field}={value:?}").unwrap();
        });
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

#[test]
fn tracing_output_never_contains_the_data_of_a_raft_entry() {
    let (logged, secret) = (Logged::default(), Bytes::from("password-hash".repeat(10)));
    tracing::subscriber::with_default(logged.clone(), || {
        let mut message = from_leader(1, true);
        message.entries[0].data = secret.clone();
        replica().step(Input::Peer(message), &mut Vec::new());

        let mut leader = replica();
        let mut ticks = 0..=ELECTION_FIRST_TICK + ELECTION_SPREAD_TICKS;
        let term = ticks.find_map(|_| settle(&mut leader, Input::Tick).1).expect("it is elected");
        let entry = ReplicaEntry::from_checked_frame((3, term), secret.clone());
        let (sent, _) = settle(&mut leader, Input::Planned(vec![entry]));
        assert!(sent.iter().flat_map(|it| &it.entries).any(|entry| entry.data == secret));
    });
    let logged = logged.0.lock().unwrap();
    assert!(logged.contains("received a Raft message") && logged.contains("became leader"));
    // Look for the secret as text, as decimal bytes and as hex.
    for form in ["password-hash", "112, 97, 115, 115", "70617373"] {
        assert!(!logged.contains(form), "{logged}");
    }
}
