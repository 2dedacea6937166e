//! The warnings on the overview page. They use the same thresholds as the packaged alert rules.

use maud::{Html, html};
use sierradb_protocol::Value;
use sierradb_protocol::limits::GROUP_TRIES_WARNED;
use sierradb_protocol::reply::GroupInfo;

use crate::link::Link;
use crate::server::{Properties, field, number_field, reply_text};
use crate::view::format::{count, plural, seconds, size, user_text};

const LAG_EVENTS: u64 = 100_000;
const WAITING_SECONDS: u64 = 300;
const CERTIFICATE_SECONDS: u64 = 14 * 86_400;
const CLOCK_AHEAD_MS: u64 = 10_000;
const FOLLOWED_BACKUP_SECONDS: u64 = 120;
const BACKUP_SECONDS: u64 = 26 * 3_600;

/// The threshold of the low disk space warning. It is fixed, because the packaged alert extrapolates from six hours of
/// history, which the console does not have.
const DISK_FREE_BYTES: u64 = 2 << 30;

#[derive(Default)]
pub(super) struct Warnings {
    lines: Vec<Html>,
    /// The time of `check_server`.
    now_secs: u64,
    /// Descriptions of the parts that the console could not check for problems, such as "the replicas".
    pub(super) unchecked: Vec<String>,
}

impl Warnings {
    pub(super) fn check_server(&mut self, info: &Properties, now_secs: u64) {
        self.now_secs = now_secs;
        if let ranges @ 1.. = info.number("quarantined") {
            let first = info.text("damaged_0").replace(',', ", ");
            let sentence =
                html! { "This node has " (plural(ranges, "corrupt range")) ": " (first) "." };
            self.add("bad", "corruption", &sentence);
        }
        if let buckets @ 1.. = info.number("unavailable_buckets") {
            let cause = info.0.get("append_refusing_cause");
            let cause = cause.map_or("a problem of this node's disk", String::as_str);
            let sentence =
                html! { "Appends are refused in " (plural(buckets, "bucket")) ": " (cause) "." };
            self.add("bad", "refused-appends", &sentence);
        }
        let followed = info.number("last_followed_backup_age_seconds");
        if followed > FOLLOWED_BACKUP_SECONDS {
            self.add("bad", "backups", &html! { "The continuous backup has stopped or is behind: it is " (seconds(followed)) " old." });
        }
        let age = info.number("last_backup_age_seconds");
        if age > BACKUP_SECONDS {
            self.add(
                "warn",
                "backups",
                &html! { "Backups have stopped: the last one is " (seconds(age)) " old." },
            );
        }
        if let Ok(free @ ..DISK_FREE_BYTES) = info.text("disk_free_bytes").parse() {
            self.add("warn", "disk-space", &html! { "The disk has only " (size(free)) " free." });
        }
        if let ahead_ms @ CLOCK_AHEAD_MS.. = info.number("order_clock_ahead_ms") {
            self.add("warn", "clocks", &html! { "New timestamps are " (seconds(ahead_ms / 1_000)) " ahead of this node's clock." });
        }
        match info.text("tls_certificate_expiry").parse().map(|it: u64| it.saturating_sub(now_secs))
        {
            Ok(0) => self.add(
                "bad",
                "certificates",
                &html! { "The server's TLS certificate has expired." },
            ),
            Ok(left @ ..CERTIFICATE_SECONDS) => {
                let sentence =
                    html! { "The server's TLS certificate expires in " (seconds(left)) "." };
                self.add("warn", "certificates", &sentence);
            }
            _ => {}
        }
        let lags = super::clients::subscriptions(info)
            .into_iter()
            .filter(|(_, it)| it.number("lag") > LAG_EVENTS);
        if let slow @ 1.. = lags.count() {
            let subject =
                html! { a href=(Link::to("clients")) { (plural(slow as u64, "subscription")) } };
            let sentence =
                html! { "The lag of " (subject) " is above " (count(LAG_EVENTS)) " events." };
            self.add("warn", "lag", &sentence);
        }
    }

    pub(super) fn check_cluster(&mut self, status: &Value, nodes: &[Value]) {
        for node in nodes.iter().filter(|node| reply_text(field(node, "status")) != "up") {
            let subject = html! { a href=(Link::to("cluster")) { "Node " (number_field(node, "node_id").unwrap_or(0)) } };
            self.add("bad", "nodes", &html! { (subject) " is " (reply_text(field(node, "status"))) ". " (reply_text(field(node, "reason"))) });
        }
        for node in nodes.iter().filter(|node| reply_text(field(node, "status")) == "up") {
            if let stuck @ 1.. = field(node, "stuck").items().unwrap_or_default().len() as u64 {
                let id = number_field(node, "node_id").unwrap_or(0);
                self.add("bad", "stuck-replicas", &html! { "Node " (id) " has " (plural(stuck, "stuck replica")) ", because its disk is full or has failed." });
            }
        }
        for warning in super::cluster::warnings(status) {
            self.add("warn", "placement", &html! { (warning) });
        }
        if let Some(replicas @ 1..) = number_field(status, "quarantined") {
            let sentence = html! { "This node has " (plural(replicas, "suspended replica")) "." };
            self.add("bad", "corruption", &sentence);
        }
    }

    /// Warns about unreachable nodes based on `INFO`, as a fallback for users who may not run `ECLUSTER`.
    pub(super) fn check_peers(&mut self, info: &Properties) {
        if let down @ 1.. =
            info.number("node_count").saturating_sub(info.number("peers_connected") + 1)
        {
            let sentence = html! { "This node cannot reach " (plural(down, "other node")) "." };
            self.add("bad", "nodes", &sentence);
        }
        self.unchecked.push("the replicas".to_owned());
    }

    pub(super) fn check_group(&mut self, group: &GroupInfo) {
        let subject = html! { "The group " a href=(Link::to("group").with("group", &group.name)) { (user_text(&group.name)) } };
        let failing = group.partitions.iter().filter(|it| it.tries >= GROUP_TRIES_WARNED);
        let since_ms = group.partitions.iter().filter_map(|it| it.waiting_since_ms).min();
        let waited = since_ms.map_or(0, |it| self.now_secs.saturating_sub(it / 1_000));
        if group.is_paused {
            self.add("warn", "waiting-groups", &html! { (subject) " is paused." });
        }
        if let Some(row) = failing.max_by_key(|it| it.tries) {
            let failures = super::groups::describe_failures(group, row);
            self.add("warn", "waiting-groups", &html! { (subject) " is waiting. " (failures) "." });
        } else if waited > WAITING_SECONDS && !group.is_paused {
            let sentence =
                html! { (subject) " has an event that has waited for " (seconds(waited)) "." };
            self.add("warn", "waiting-groups", &sentence);
        }
        if group.parked() > 0 {
            let sentence =
                html! { (subject) " has " (plural(group.parked(), "parked stream")) "." };
            self.add("warn", "parked-streams", &sentence);
        }
        if group.lag() > LAG_EVENTS {
            let sentence = html! { (subject) " is " (count(group.lag())) " events behind." };
            self.add("warn", "lag", &sentence);
        }
    }

    fn add(&mut self, class: &str, section: &str, sentence: &Html) {
        self.lines.push(html! { li.notice.(class) { span { (sentence) } a.end href={ "./help#" (section) } { "What to do" } } });
    }

    pub(super) fn render(&self) -> Html {
        html! { ul #attention {
            @for line in &self.lines { (line) }
            @if !self.unchecked.is_empty() {
                li.notice { "The console could not check " (self.unchecked.join(" and ")) "." }
            } @else if self.lines.is_empty() {
                li.notice.good { "Nothing needs attention." }
            }
        } }
    }
}
