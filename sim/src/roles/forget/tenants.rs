//! Writes to three tenants on a separate server, and closes, opens and erases them, between kills and power losses.
//!
//! A closed tenant must store nothing. An erasure must reach all of its events and
//! no others. A filter must find exactly the events of its tenants, also in sealed segments.

use sierradb_io::Prng;
use sierradb_io::sim::{SimConfig, SimHost};
use sierradb_protocol::Value;
use sierradb_protocol::reply::{EventPage, TenantInfo};

use crate::disks::DIR;
use crate::roles::reply::number;
use crate::roles::scratch::{Client, run_isolated, scratch_violation, start};
use crate::roles::{ActorEnv, pick};
use crate::violation::{CheckResult, require};

const STEPS: u32 = 60;
const TENANTS: [&str; 3] = ["a", "a-b", "c"];
const NAMES: [&str; 3] = ["order-1", "order-2", "cart"];

/// An event that a client has stored.
struct Stored {
    stream: String,
    payload_len: usize,
    is_erased: bool,
}

struct History {
    client: Client,
    rng: Prng,
    events: Vec<Stored>,
    closed: Vec<&'static str>,
}

pub(super) fn check(env: &ActorEnv, seed: u64) -> CheckResult {
    let config =
        SimConfig { host: 203, mutants: env.host.config().mutants.clone(), ..SimConfig::default() };
    env.ctx.count("forget: tenants");
    run_isolated(seed, config, |host| Box::pin(run(host, seed))).map_err(scratch_violation)?
}

async fn run(host: SimHost, seed: u64) -> CheckResult {
    let mut rng = Prng::new(!seed);
    let partitions =
        pick(&mut rng, &["partition.key_rule = 'single'", "bucket.count = 2\npartition.count = 2"]);
    let settings =
        format!("{partitions}\nsegment.size_bytes = 131072\nsegment.preallocate = 'reserve'\n");
    host.make_dir(DIR);
    let (mut server, client) = start(&host, &settings).await?;
    let mut history = History { client, rng, events: Vec::new(), closed: Vec::new() };
    for _ in 0..STEPS {
        let tenant = pick(&mut history.rng, &TENANTS);
        match history.rng.below(16) {
            0..8 => history.append(tenant).await?,
            8..11 => history.set_status(tenant).await?,
            11..13 => history.check_read(tenant).await?,
            13 => history.check_list().await?,
            14 if history.rng.chance(1, 2) => history.erase(tenant).await?,
            _ => {
                if history.rng.chance(1, 2) {
                    host.kill()
                } else {
                    host.power_loss()
                }
                drop(server);
                (server, history.client) = start(&host, &settings).await?;
            }
        }
    }
    history.check_list().await?;
    host.kill();
    Ok(())
}

impl History {
    fn events_of(&self, tenant: &str) -> impl Iterator<Item = &Stored> {
        let prefix = format!("@{tenant}/");
        self.events.iter().filter(move |it| it.stream.starts_with(&prefix))
    }

    async fn append(&mut self, tenant: &str) -> CheckResult {
        let (name, payload_len) = (pick(&mut self.rng, &NAMES), pick(&mut self.rng, &[8, 20_000]));
        let is_plain = self.rng.chance(1, 6);
        let stream = if is_plain { name.to_owned() } else { format!("@{tenant}/{name}") };
        let line = format!("EAPPEND {stream} E PAYLOAD {}", "x".repeat(payload_len));
        let reply = self.client.request(&line).await?;
        let is_refused = matches!(&reply, Value::Error { text, .. } if text.contains("is closed"));
        let is_closed = !is_plain && self.closed.contains(&tenant);
        let is_right = if is_closed { is_refused } else { matches!(reply, Value::Map(_)) };
        require(is_right, "tenants", "closing", || format!("{stream} got {reply:?}"))?;
        self.events.extend((!is_closed).then_some(Stored {
            stream,
            payload_len,
            is_erased: false,
        }));
        Ok(())
    }

    /// Sends a subcommand for `tenant`. Returns its reply, or `None` if the tenant does not exist.
    async fn send(&mut self, verb: &str, tenant: &str) -> CheckResult<Option<Value>> {
        let line = format!("ETENANT {verb} {tenant}");
        if self.events_of(tenant).next().is_some() {
            return self.client.request_ok(&line).await.map(Some);
        }
        let reply = self.client.request(&line).await?;
        let is_unknown =
            matches!(&reply, Value::Error { text, .. } if text.contains("has no events"));
        require(is_unknown, "tenants", "unknown", || format!("{line} got {reply:?}")).map(|()| None)
    }

    async fn set_status(&mut self, tenant: &'static str) -> CheckResult {
        let verb = pick(&mut self.rng, &["CLOSE", "OPEN", "OPEN"]);
        if self.send(verb, tenant).await?.is_some() {
            self.closed.retain(|it| *it != tenant);
            self.closed.extend((verb == "CLOSE").then_some(tenant));
        }
        Ok(())
    }

    async fn erase(&mut self, tenant: &'static str) -> CheckResult {
        let Some(reply) = self.send("ERASE", tenant).await? else { return Ok(()) };
        let (prefix, count) = (format!("@{tenant}/"), self.events_of(tenant).count());
        self.closed.push(tenant);
        self.events.iter_mut().for_each(|it| it.is_erased |= it.stream.starts_with(&prefix));
        require(number(&reply, "erased") == Some(count), "tenants", "erasure", || {
            format!("{count}: {reply:?}")
        })
    }

    async fn check_read(&mut self, tenant: &str) -> CheckResult {
        let (start, tenant) =
            (pick(&mut self.rng, &["", "order-", "c"]), pick(&mut self.rng, &[tenant, "*"]));
        let is_wanted = |it: &&Stored| {
            let parts = it.stream.strip_prefix('@').and_then(|it| it.split_once('/'));
            parts.is_some_and(|(own, name)| [own, "*"].contains(&tenant) && name.starts_with(start))
        };
        let wanted =
            self.events.iter().filter(is_wanted).map(|it| (it.stream.clone().into(), it.is_erased));
        let (wanted, mut found, mut cursor) =
            (Vec::from_iter(wanted), Vec::new(), Some("0".to_owned()));
        while let Some(from) = cursor {
            let line = format!("EALL {from} ORDERED NAME E PREFIX @{tenant}/{start} NOPAYLOAD");
            let page = EventPage::read(&self.client.request_ok(&line).await?)
                .map_err(scratch_violation)?;
            found.extend(page.events.into_iter().map(|it| (it.stream_id, it.is_erased)));
            cursor = page.has_more.then(|| page.cursor.to_string());
        }
        require(found == wanted, "tenants", "read", || {
            format!("@{tenant}/{start} has {found:?}, not {wanted:?}")
        })
    }

    async fn check_list(&mut self) -> CheckResult {
        let listed = TenantInfo::read_all(&self.client.request_ok("ETENANT LIST").await?)
            .map_err(scratch_violation)?;
        let describe = |name| {
            let mut info = TenantInfo::default();
            (info.name, info.is_closed) = (String::from(name), self.closed.contains(&name));
            for event in self.events_of(name) {
                info.events += 1;
                info.erased += u64::from(event.is_erased);
                info.bytes += if event.is_erased { 0 } else { event.payload_len as u64 };
            }
            (info.events > 0).then_some(info)
        };
        let wanted = Vec::from_iter(TENANTS.into_iter().filter_map(describe));
        require(listed == wanted, "tenants", "list", || format!("{listed:?}, not {wanted:?}"))
    }
}
