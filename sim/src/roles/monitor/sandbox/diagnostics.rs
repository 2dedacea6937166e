//! Checks `CONFIG`, `SLOWLOG`, `LATENCY`, `MEMORY STATS`, `TIME` and the selection of `INFO` sections against the model.

use std::collections::BTreeMap;

use serde_json::{Value as Json, json};
use sierradb_io::Prng;

use super::clock::SECOND;
use super::lifecycle::MEMORY_BYTES;
use super::model::{Counters, SlowEntry, Tuning};
use super::{CONTROL, PORT, Sandbox};
use crate::roles::monitor::compare::{error, matches_prefix_glob, pick, same, same_json, text};
use crate::roles::monitor::figures::{Figures, SECTIONS};
use crate::roles::monitor::settings;
use crate::violation::Checked;

/// Values that `CONFIG SET` must refuse, each with the reason.
const REFUSED: [(&str, &str, &str); 10] = [
    ("slowlog-max-len", "100001", "argument must be between 0 and 100000 inclusive"),
    ("slowlog-max-len", "-1", "argument couldn't be parsed into an integer"),
    ("slowlog-log-slower-than", "-2", "argument couldn't be parsed into an integer"),
    (
        "latency-monitor-threshold",
        "9223372036854775808",
        "argument couldn't be parsed into an integer",
    ),
    ("dir", "/tmp", "can't set immutable config"),
    ("MAXMEMORY", "1", "can't set immutable config"),
    ("log", "debug", "logging is not enabled in this process"),
    (
        "log",
        ",",
        "invalid log filter ',': it is empty; give a level (off, error, warn, info, debug, trace)",
    ),
    (
        "log",
        "a=b",
        "invalid log filter 'a=b': 'b' is not a level (off, error, warn, info, debug, trace)",
    ),
    ("nosuch", "1", ""),
];

impl Sandbox {
    /// Resets the counters, or changes some settings. If one change is refused, none may take effect.
    pub(super) async fn tune(&mut self, draw: &mut Prng) -> Checked {
        if draw.chance(1, 6) {
            return self.reset_counters().await;
        }
        let (mut request, mut tuning) = ("CONFIG SET".to_owned(), self.process.tuning);
        let Tuning { slower_than_us, slowlog_len, latency_threshold_ms } = &mut tuning;
        let settings: [(&str, &mut i64, &[i64]); 3] = [
            ("slowlog-log-slower-than", slower_than_us, &[-1, 0, 0, 32, 5_000, 10_000]),
            ("SLOWLOG-MAX-LEN", slowlog_len, &[0, 1, 3, 12, 100_000]),
            ("latency-monitor-threshold", latency_threshold_ms, &[0, 1, 5, 10]),
        ];
        let first = draw.below(3);
        for (at, (name, value, choices)) in (0..).zip(settings) {
            if at == first || draw.chance(1, 2) {
                *value = pick(draw, choices);
                request.push_str(&format!(" {name} {value}"));
            }
        }
        if draw.chance(2, 3) {
            self.process.tuning = tuning;
            self.expect(CONTROL, &request, json!("OK")).await?;
        } else {
            let (name, value, reason) = pick(draw, &REFUSED);
            let refusal = match reason {
                "" => {
                    format!("ERR Unknown option or number of arguments for CONFIG SET - '{name}'")
                }
                _ => format!(
                    "ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}"
                ),
            };
            self.expect(CONTROL, &format!("{request} {name} {value}"), error(&refusal)).await?;
        }
        self.get_config(&["slowlog-*", "l*"]).await
    }

    /// Sends `CONFIG RESETSTAT`, which itself counts afterwards.
    pub(super) async fn reset_counters(&mut self) -> Checked {
        let pending = self.send(CONTROL, "CONFIG RESETSTAT").await?;
        self.process.counters = Counters::default();
        same_json("reply/config-resetstat", "the reply", &self.finish(pending).await?, &json!("OK"))
    }

    /// Reads all settings, or some.
    pub(super) async fn query_config(&mut self, draw: &mut Prng) -> Checked {
        let pattern = pick(draw, &["*", "*", "auth.*", "cache.*", "max*", "nosuch"]);
        self.get_config(&[pattern, "port"]).await
    }

    async fn get_config(&mut self, patterns: &[&str]) -> Checked {
        let (setup, tuning) = (&self.setup, self.process.tuning);
        let fixed = [
            ("save", ""),
            ("appendonly", "yes"),
            ("replica-read-only", "yes"),
            ("maxmemory-policy", "noeviction"),
            ("bind", "127.0.0.1"),
        ];
        let numbers = [
            ("databases", 1),
            ("timeout", 0),
            ("maxmemory", 0),
            ("tcp-keepalive", 300),
            ("port", PORT.into()),
            ("maxclients", setup.max_clients.cast_signed()),
            ("proto-max-bulk-len", setup.number("network.max_request_bytes").cast_signed()),
            ("slowlog-log-slower-than", tuning.slower_than_us),
            ("slowlog-max-len", tuning.slowlog_len),
            ("latency-monitor-threshold", tuning.latency_threshold_ms),
        ];
        let mut all = settings::shown(&setup.effective);
        all.extend(fixed.map(|(name, value)| (name, value.to_owned())));
        all.extend(numbers.map(|(name, value)| (name, value.to_string())));
        all.retain(|name, _| patterns.iter().any(|glob| matches_prefix_glob(glob, name)));
        self.expect(CONTROL, &format!("CONFIG GET {}", patterns.join(" ")), json!(all)).await
    }

    /// The newest entries of the slow log, for a user who `may_read` some streams.
    pub(super) fn slow_log(&self, count: usize, may_read: impl Fn(&str) -> bool) -> Json {
        let entry = |it: &SlowEntry| {
            let stream = it.stream.as_ref().filter(|stream| may_read(stream));
            let words: Vec<&String> = [&it.command].into_iter().chain(stream).collect();
            json!([it.id, it.ended_wall_us / SECOND, it.micros, words, it.address, it.client_name])
        };
        self.process.slow.iter().take(count).map(entry).collect()
    }

    /// Reads the slow log, and sometimes clears it.
    pub(super) async fn query_slow_log(&mut self, draw: &mut Prng) -> Checked {
        let (argument, count) = pick(draw, &[("", 10), (" -1", usize::MAX), (" 0", 0), (" 2", 2)]);
        self.expect(CONTROL, &format!("SLOWLOG GET{argument}"), self.slow_log(count, |_| true))
            .await?;
        if draw.chance(1, 4) {
            self.process.slow.clear();
            self.expect(CONTROL, "SLOWLOG RESET", json!("OK")).await?;
        }
        self.expect(CONTROL, "SLOWLOG LEN", json!(self.process.slow.len())).await
    }

    /// Reads the latency records and histograms, and sometimes clears the records.
    pub(super) async fn query_latency(&mut self, draw: &mut Prng) -> Checked {
        let spikes = self.process.spikes.clone();
        let longest = spikes.iter().map(|(_, millis)| *millis).max();
        let latest =
            spikes.last().map(|(second, millis)| json!(["command", second, millis, longest]));
        self.expect(CONTROL, "LATENCY LATEST", latest.into_iter().collect()).await?;
        let (event, is_known) =
            pick(draw, &[("command", true), ("COMMAND", true), ("fork", false)]);
        let history = if is_known { json!(spikes) } else { json!([]) };
        self.expect(CONTROL, &format!("LATENCY HISTORY {event}"), history).await?;
        let names = pick(draw, &["", "", " EAPPEND emappend nosuch", " echo"]);
        let mut histograms = BTreeMap::new();
        for (name, calls) in &self.process.counters.commands {
            let is_named = names.split(' ').any(|it| it.eq_ignore_ascii_case(name));
            if !calls.micros.is_empty() && (names.is_empty() || is_named) {
                // From 16 microseconds on, a power of two counts towards the next step.
                let step = |micros: &u64| {
                    (micros + u64::from(*micros >= 16)).next_power_of_two().to_string()
                };
                let steps: BTreeMap<String, u64> = calls.micros.iter().map(step).zip(1..).collect();
                histograms
                    .insert(name, json!({ "calls": calls.micros.len(), "histogram_usec": steps }));
            }
        }
        let histograms = json!(histograms);
        self.expect(CONTROL, &format!("LATENCY HISTOGRAM{names}"), histograms).await?;
        if draw.chance(2, 3) {
            return Ok(());
        }
        let (events, clears) = pick(draw, &[("", true), (" fork command", true), (" fork", false)]);
        self.process.spikes.retain(|_| !clears);
        let cleared = u64::from(clears && !spikes.is_empty());
        self.expect(CONTROL, &format!("LATENCY RESET{events}"), json!(cleared)).await
    }

    /// Reads the time, the memory statistics and some sections of `INFO`.
    pub(super) async fn query_server(&mut self, draw: &mut Prng) -> Checked {
        let wall_us = self.clock.wall_us();
        let time = [wall_us / SECOND, wall_us % SECOND].map(|part| part.to_string());
        self.expect(CONTROL, "TIME", json!(time)).await?;
        let (first, second) = (pick(draw, &SECTIONS), pick(draw, &SECTIONS));
        let (named, is_default) =
            (format!("INFO {} nosuch {second}", first.to_uppercase()), draw.chance(1, 4));
        let request = if is_default { pick(draw, &["INFO", "INFO default"]) } else { &named };
        let is_wanted = |name: &&str| match is_default {
            true => !["commandstats", "latencystats", "subscribers"].contains(name),
            false => [first, second].contains(name),
        };
        let expected: Vec<&str> = SECTIONS.into_iter().filter(is_wanted).collect();
        let found = Figures::of_info(text(&self.ask(CONTROL, request).await?))?.sections;
        same("info/sections", request, found.join(" "), expected.join(" "))?;

        let stats = self.ask(CONTROL, "MEMORY STATS").await?;
        let info = Figures::of_info(text(&self.ask(CONTROL, "INFO").await?))?;
        let mut index_bytes = info.number("segments.live_index_bytes")?;
        for part in ["filter", "head", "pinned"] {
            index_bytes += info.number(&format!("index.index_{part}_bytes"))?;
        }
        let [anonymous, resident, peak] = MEMORY_BYTES;
        let expected = json!({
            "peak.allocated": peak,
            "total.allocated": anonymous,
            "resident.bytes": resident,
            "cache.bytes": info.number("cache.memory_bytes")?,
            "cache.max_bytes": self.setup.number("cache.capacity_bytes"),
            "index.bytes": index_bytes,
            "keys.count": self.holdings.streams(),
            "dataset.bytes": self.holdings.log_bytes(),
            "stream_cache.bytes": info.number("cache.stream_cache_bytes")?,
        });
        same_json("reply/memory-stats", "MEMORY STATS", &stats, &expected)
    }
}
