//! Subscribes, acknowledges and stalls, and checks the four lag metrics of each subscription against the events on the disk.

use std::collections::BTreeMap;

use serde_json::{Value as Json, json};
use sierradb_io::Prng;
use uuid::Uuid;

use super::clock::SECOND;
use super::traffic::any_stream;
use super::{Sandbox, settle};
use crate::history::Seen;
use crate::roles::monitor::compare::{ensure, field, pick, same, text};
use crate::roles::monitor::figures::Figures;
use crate::violation::Checked;

/// The server remembers the times of this many unconfirmed batches exactly.
const EXACT_BATCHES: usize = 64;

/// An `ESUB` or `EPSUB` from the first event.
#[derive(Debug, Default)]
pub(super) struct Subscription {
    /// It is empty until the reply has arrived.
    pub(super) id: String,
    /// The stream, or `None` for all partitions.
    stream: Option<&'static str>,
    window: Option<usize>,
    /// The number of acknowledged events.
    acknowledged: usize,
    /// The id of each event that has arrived, and the round of reading that brought it.
    received: Vec<(u128, u64)>,
}

impl Subscription {
    pub(super) fn receive(&mut self, event: &Json, round: u64) {
        let id = Uuid::try_parse(text(field(event, "event_id"))).unwrap_or_default();
        self.received.push((id.as_u128(), round));
    }
}

impl Sandbox {
    /// Subscribes to events, or to a channel or pattern that no event matches.
    pub(super) async fn subscribe(&mut self, draw: &mut Prng) -> Checked {
        let id = self.resp3_connection(draw).await?;
        let shown = &mut self.connection(id).shown;
        let request = match draw.below(8) {
            0 => format!("SUBSCRIBE es:stream:quiet{}", increment(&mut shown.channels)),
            1 => format!("PSUBSCRIBE es:stream:quiet{}*", increment(&mut shown.patterns)),
            _ => {
                let stream = draw.chance(1, 2).then(|| any_stream(draw));
                let window = pick(draw, &[None, Some(1), Some(2), Some(5)]);
                let mut request =
                    stream.map_or("EPSUB *".to_owned(), |name| format!("ESUB {name}"));
                request.push_str(" FROM 0 PUSH event");
                request.extend(window.map(|events| format!(" WINDOW {events}")));
                let subscription = Subscription { stream, window, ..Subscription::default() };
                self.connection(id).subscriptions.push(subscription);
                request
            }
        };
        let reply = self.ask(id, &request).await?;
        let new = self.connection(id).subscriptions.iter_mut().find(|it| it.id.is_empty());
        new.into_iter().for_each(|it| it.id = text(&reply).to_owned());
        Ok(())
    }

    /// Acknowledges some events of a subscription, or ends it.
    pub(super) async fn acknowledge(&mut self, draw: &mut Prng) -> Checked {
        let all = self
            .connections
            .iter()
            .flat_map(|(id, it)| (0..it.subscriptions.len()).map(|at| (*id, at)));
        let Some((id, at)) = draw.pick(&all.collect::<Vec<_>>()).copied() else { return Ok(()) };
        let subscriptions = &mut self.connection(id).subscriptions;
        let request = match subscriptions.get_mut(at).filter(|_| draw.chance(7, 8)) {
            Some(it) if it.acknowledged == it.received.len() => return Ok(()),
            Some(it) => {
                it.acknowledged =
                    pick(draw, &Vec::from_iter(it.acknowledged + 1..=it.received.len()));
                format!("EACK {} {}", it.id, it.acknowledged - 1)
            }
            None => format!("EUNSUB {}", subscriptions.remove(at).id),
        };
        self.expect(id, &request, json!("OK")).await
    }

    /// Subscribes to everything without reading. The lag must count the events that the socket has not taken.
    pub(super) async fn stalled_consumer(&mut self, draw: &mut Prng) -> Checked {
        self.fill_segment(draw).await?;
        self.advance(SECOND).await?;
        let id = self.resp3_connection(draw).await?;
        self.connection(id).subscriptions.push(Subscription::default());
        let pending = self.send(id, "EPSUB * FROM 0 PUSH event").await?;
        settle().await;
        let metrics = self.scrape(draw).await?;
        let Self { connections, process, round, holdings, .. } = self;
        let Some(connection) = connections.get_mut(&id) else { return Ok(()) };
        connection.receive(&mut process.counters, *round + 1)?;
        let name =
            connection.replies.front().map(|(reply, _)| text(reply).to_owned()).unwrap_or_default();
        let Some(subscription) = connection.subscriptions.last_mut() else { return Ok(()) };
        let labels = consumer_labels(&name, id, &connection.shown.address);
        let lag = holdings.events.len() - subscription.received.len();
        metrics.expect(&format!("sierradb_consumer_lag_events{labels}"), lag)?;
        let age_us = metrics.micros(&format!("sierradb_consumer_lag_seconds{labels}"))?;
        let is_old =
            holdings.events.iter().all(|it| it.timestamp_ns / 1_000 < self.clock.wall_us());
        ensure(!is_old || (age_us > 0) == (lag > 0), "lag/age", || {
            format!("{lag} events lag by {age_us} us")
        })?;
        metrics.expect_between("sierradb_output_buffer_bytes", (lag > 1).into(), u64::MAX)?;
        subscription.id = name;
        self.pump().await?;
        self.finish(pending).await.map(drop)
    }

    /// Checks the lags of all subscriptions of an idle server.
    pub(super) fn check_lags(&self, metrics: &Figures) -> Checked {
        let all: u64 = self.connections.values().map(|it| it.subscribed()).sum();
        let samples = metrics.below("sierradb_subscription_lag_events").len() as u64;
        same("lag/samples", "the number of measured subscriptions", samples, all)?;
        for (id, connection) in &self.connections {
            for subscription in &connection.subscriptions {
                let labels = consumer_labels(&subscription.id, *id, &connection.shown.address);
                self.check_lag(metrics, subscription, &labels)?;
            }
        }
        Ok(())
    }

    /// Checks that `INFO subscribers` agrees with metrics that [`Self::check_lags`] has accepted.
    pub(super) fn check_subscribers(&self, info: &Figures, metrics: &Figures) -> Checked {
        let samples = metrics.below("sierradb_consumer_lag_events").len();
        same("lag/info", "the number of subscribers", info.below("subscribers.").len(), samples)?;
        for (client, connection) in &self.connections {
            for Subscription { id, .. } in &connection.subscriptions {
                let labels = consumer_labels(id, *client, &connection.shown.address);
                let lag = metrics.number(&format!("sierradb_consumer_lag_events{labels}"))?;
                let age_us = metrics.micros(&format!("sierradb_consumer_lag_seconds{labels}"))?;
                // The metric was rounded to the nearest microsecond, and INFO rounds down.
                let lines = [age_us.saturating_sub(1), age_us]
                    .map(|it| format!("client={client},lag={lag},lag_ms={}", it / 1_000));
                let found = info.get(&format!("subscribers.subscription_{id}"));
                ensure(lines.iter().any(|it| Some(it.as_str()) == found), "lag/info", || {
                    format!("a subscriber is {found:?}; expected one of {lines:?}")
                })?;
            }
        }
        Ok(())
    }

    fn check_lag(&self, metrics: &Figures, subscription: &Subscription, consumer: &str) -> Checked {
        let Subscription { id, stream, window, acknowledged, received } = subscription;
        let is_followed = |it: &&Seen| stream.is_none_or(|name| it.stream == name.as_bytes());
        let events: Vec<&Seen> = self.holdings.events.iter().filter(is_followed).collect();
        let due = window.map_or(events.len(), |window| events.len().min(acknowledged + window));
        same("lag/delivered", "the number of delivered events", received.len(), due)?;
        let confirmed = if window.is_some() || *acknowledged > 0 { *acknowledged } else { due };
        let own = format!("{{subscription=\"{id}\"}}");
        metrics.expect(&format!("sierradb_subscription_lag_events{own}"), events.len() - due)?;
        metrics
            .expect(&format!("sierradb_consumer_lag_events{consumer}"), events.len() - confirmed)?;

        let age_us = |it: &Seen| self.clock.wall_us().saturating_sub(it.timestamp_ns / 1_000);
        let rounds: BTreeMap<u128, u64> = received.iter().copied().collect();
        let mut unsent = BTreeMap::<u16, Vec<&Seen>>::new();
        for event in events.iter().filter(|it| !rounds.contains_key(&it.id)) {
            unsent.entry(event.partition).or_default().push(event);
        }
        let worst = unsent.values().rev().max_by_key(|events| events.len());
        let unsent_us = worst.and_then(|events| events.first()).map_or(0, |it| age_us(it));
        let found = metrics.micros(&format!("sierradb_subscription_lag_seconds{own}"))?;
        same("lag/unsent-age", "the age of the next event", found, unsent_us)?;

        // The server knows only the time of each batch, which is at most the oldest one of those that arrived together.
        let unconfirmed = received.get(confirmed..).unwrap_or_default();
        let oldest = |is_counted: &dyn Fn(&Seen) -> bool| {
            events.iter().filter(|it| is_counted(it)).map(|it| age_us(it)).fold(unsent_us, u64::max)
        };
        // Without a window, it forgets the batches that the socket has taken before the first EACK.
        let low = oldest(&|it| window.is_some() && unconfirmed.iter().any(|(id, _)| *id == it.id));
        let high = match unconfirmed.first() {
            Some(_) if received.len() > EXACT_BATCHES => u64::MAX,
            Some((_, first)) => {
                oldest(&|it| rounds.get(&it.id).is_some_and(|round| round >= first))
            }
            None => unsent_us,
        };
        let found = metrics.micros(&format!("sierradb_consumer_lag_seconds{consumer}"))?;
        ensure((low..=high).contains(&found), "lag/consumer-age", || {
            format!("the consumer lag is {found} us; expected {low} to {high}")
        })
    }
}

fn consumer_labels(subscription: &str, client: u64, address: &str) -> String {
    format!(
        "{{subscription=\"{subscription}\",client_id=\"{client}\",client_address=\"{address}\"}}"
    )
}

fn increment(count: &mut u64) -> u64 {
    *count += 1;
    *count
}
