//! Converts the JSON of a call to the arguments of the API.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sierradb_client::PartitionId;
use sierradb_client::store::{
    ExpectedVersion, Filter, GroupOptions, GroupUpdate, NewEvent, Options, Position,
    ReadAllOptions, ReadOptions, Selector, Start, WorkerOptions,
};

#[derive(Serialize, Deserialize, PartialEq)]
pub(crate) enum Bank {
    Deposited {
        amount: i64,
    },
    Withdrawn {
        amount: i64,
    },
    /// Only the custom codec knows this old type.
    #[serde(skip)]
    Credited {
        cents: i64,
    },
}

/// Applies the optional arguments of a call to a builder.
pub(crate) trait Builder: Sized {
    fn with<T>(self, values: impl IntoIterator<Item = T>, set: impl Fn(Self, T) -> Self) -> Self {
        values.into_iter().fold(self, set)
    }

    fn when(self, is_set: bool, set: fn(Self) -> Self) -> Self {
        if is_set { set(self) } else { self }
    }
}

impl<T> Builder for T {}

pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

pub(crate) fn texts(list: &Value) -> impl Iterator<Item = &str> {
    list.as_array().into_iter().flatten().map(text)
}

pub(crate) fn number<N: TryFrom<u64>>(value: &Value) -> Option<N> {
    value.as_u64()?.try_into().ok()
}

pub(crate) fn seconds(value: &Value) -> Option<Duration> {
    value.as_f64().map(Duration::from_secs_f64)
}

pub(crate) fn connect(call: &Value) -> Options {
    let username = call["username"].as_str().unwrap_or("default");
    Options::new(texts(&call["addresses"]))
        .database_id(call["database_id"].as_str().map(|it| it.parse().unwrap()))
        .with(call["password"].as_str(), |it, password| it.login(username, password))
        .with(seconds(&call["timeout"]), Options::timeout)
        .with(call["route"].as_bool(), Options::route)
        .with(call["ca_file"].as_str(), trust)
}

#[cfg(feature = "tls")]
fn trust(options: Options, path: &str) -> Options {
    options.trust(std::fs::read(path).unwrap())
}

#[cfg(not(feature = "tls"))]
fn trust(_: Options, _: &str) -> Options {
    panic!("ca_file needs the feature tls, which `cargo build --workspace --examples` turns on")
}

pub(crate) fn events(call: &Value) -> impl Iterator<Item = NewEvent<Bank>> {
    call["events"].as_array().unwrap().iter().map(|event| {
        let data = json!({ text(&event["type"]): { "amount": event["amount"] } });
        let metadata = event["metadata"].as_object().cloned().unwrap_or_default();
        NewEvent::new(serde_json::from_value(data).unwrap())
            .with(texts(&event["tags"]), NewEvent::tag)
            .with(metadata, |it, (key, value)| it.metadata(key, value))
    })
}

pub(crate) fn expect(call: &Value) -> ExpectedVersion {
    match &call["expect"] {
        Value::Null => ExpectedVersion::Any,
        Value::String(word) => ExpectedVersion::from_word(word.as_bytes()).unwrap(),
        version => ExpectedVersion::Exact(version.as_u64().unwrap()),
    }
}

pub(crate) fn filter(call: &Value) -> Option<Filter> {
    let selectors = call["filters"].as_array()?.iter().map(|it| {
        Selector::new()
            // A selector cannot express an empty list, so another invalid filter stands in for it.
.when(it["type"] == json!([]), |it| it.name(""))
.with(texts(&it["type"]), Selector::name)
            .with(texts(&it["prefix"]), Selector::prefix)
            .with(texts(&it["tags"]), Selector::tag)
    });
    Some(Filter::default().with(selectors, Filter::or))
}

pub(crate) fn read(call: &Value) -> ReadOptions {
    ReadOptions::new()
        .with(number(&call["start"]), ReadOptions::start)
        .when(call["backward"] == true, ReadOptions::backward)
        .when(call["follow"] == true, ReadOptions::follow)
}

pub(crate) fn read_all(call: &Value) -> ReadAllOptions {
    ReadAllOptions::new()
        .with(filter(call), ReadAllOptions::filter)
        .with(call["after"].as_str(), |it, after| match after {
            "latest" => it.after_latest(),
            _ => it.after(Position::from_word(after.as_bytes()).unwrap()),
        })
        .when(call["backward"] == true, ReadAllOptions::backward)
        .when(call["follow"] == true, ReadAllOptions::follow)
}

pub(crate) fn start(value: &Value) -> Start {
    let entry = |(partition, next): (&String, _)| {
        (PartitionId::new(partition.parse().unwrap()), number(next).unwrap())
    };
    match value.as_str() {
        Some("earliest") => Start::Earliest,
        Some("latest") => Start::Latest,
        Some("current") => Start::Current,
        Some("pending") => Start::Pending,
        Some(position) => Start::After(Position::from_word(position.as_bytes()).unwrap()),
        None if let Some(ms) = value.as_u64() => {
            Start::Time(std::time::UNIX_EPOCH + Duration::from_millis(ms))
        }
        None => Start::Sequences(value.as_object().unwrap().iter().map(entry).collect()),
    }
}

pub(crate) fn group(call: &Value) -> GroupOptions {
    GroupOptions::new()
        .with(filter(call), GroupOptions::filter)
        .with(call.get("start").map(start), GroupOptions::start)
        .with(seconds(&call["lease"]), GroupOptions::lease)
        .with(number(&call["tries"]), GroupOptions::tries)
        .with(seconds(&call["delay"]), GroupOptions::delay)
        .with(seconds(&call["revisit"]), GroupOptions::revisit)
        .with(number(&call["lanes"]), GroupOptions::lanes)
}

pub(crate) fn update(call: &Value) -> GroupUpdate {
    GroupUpdate::new()
        .with(seconds(&call["lease"]), GroupUpdate::lease)
        .with(call.get("tries").map(number), GroupUpdate::tries)
        .with(seconds(&call["delay"]), GroupUpdate::delay)
        .with(call.get("revisit").map(seconds), GroupUpdate::revisit)
        .when(call["paused"] == true, GroupUpdate::pause)
        .when(call["paused"] == false, GroupUpdate::unpause)
}

pub(crate) fn worker(call: &Value) -> WorkerOptions {
    WorkerOptions::new()
        .with(number(&call["concurrency"]), WorkerOptions::concurrency)
        .with(seconds(&call["handler_timeout"]), WorkerOptions::handler_timeout)
}
