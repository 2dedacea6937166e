//! Reads the original server's settings from a bundle's configuration and manifest.

use sierradb::DatabaseOptions;
use sierradb::internal::{Feature, Features};
use sierradb_protocol::KeyRule;
use sierradb_server::config::{self, Config, ConfigFile, MachineInfo, Sources};

use super::connection::PORT;
use super::data::DIR;
use super::load::Bundle;

/// The prefixes of the settings that a replay takes over. The others concern the machine, the cluster or the users.
const REPLAYED_PREFIXES: [&str; 6] = [
    "append.",
    "cache.",
    "trim.",
    "segment.compress_after_ms",
    "network.max_request_bytes",
    "network.reply_max_bytes",
];

impl Bundle {
    /// Returns the options for opening the bundled store. Values stored in its manifest override the bundled
    /// configuration file, if there is one.
    pub fn options(&self) -> DatabaseOptions {
        let manifest = self.member_text("data/manifest").unwrap_or_default();
        let line =
            |name| manifest.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(" = "));
        let options = load_config(self.member_text("config.toml").unwrap_or_default());
        let options = options.map(|config| config.database).unwrap_or_default();
        DatabaseOptions {
            partition_count: parse_or(line("partition_count"), options.partition_count),
            bucket_count: parse_or(line("bucket_count"), options.bucket_count),
            segment_size_bytes: parse_or(line("segment_size_bytes"), options.segment_size_bytes),
            max_transaction_bytes: line("max_transaction_bytes")
                .and_then(|text| text.parse().ok())
                .or(options.max_transaction_bytes),
            ..options
        }
    }

    pub(super) fn key_rule(&self) -> KeyRule {
        let manifest = self.member_text("data/manifest").unwrap_or_default();
        let flag =
            manifest.split_whitespace().filter_map(Feature::named).find(|it| it.is_key_rule());
        flag.map(Features::from).unwrap_or_default().key_rule()
    }

    /// Returns the configuration of a single server without users that treats requests as the original did.
    pub(super) fn replay_config(&self) -> Result<Config, String> {
        let DatabaseOptions { partition_count, bucket_count, segment_size_bytes, .. } =
            self.options();
        let own = format!(
            "dir = '{DIR}'\nnetwork.client_address = '127.0.0.1:{PORT}'\nbucket.count = {bucket_count}\n\
             partition.count = {partition_count}\npartition.key_rule = '{}'\n\
             segment.size_bytes = {segment_size_bytes}\nsegment.preallocate = 'reserve'",
            self.key_rule().name()
        );
        let text = self.member_text("config.toml").unwrap_or_default();
        // For a stopped server, the bundle can have the tool's default in place of the manifest's value.
        let limit = self.options().max_transaction_bytes;
        let manifest = limit.map(|it| format!("append.max_transaction_bytes = {it}"));
        let taken =
            text.lines().filter(|line| REPLAYED_PREFIXES.iter().any(|it| line.starts_with(it)));
        let taken = taken.filter(|line| !line.starts_with("append.max_transaction_bytes"));
        let lines = taken.chain(manifest.as_deref()).chain([own.as_str()]);
        load_config(lines.collect::<Vec<_>>().join("\n"))
    }
}

pub(super) fn load_config(text: String) -> Result<Config, String> {
    let file = Some(ConfigFile { name: "config.toml".to_owned(), text });
    let machine = MachineInfo { cores: 2, process_id: 1, ..MachineInfo::default() };
    let loaded = config::load(&Sources { file, ..Sources::default() });
    loaded.and_then(|it| config::check(it, &machine)).map_err(|error| error.to_string())
}

fn parse_or<T: std::str::FromStr>(text: Option<&str>, otherwise: T) -> T {
    text.and_then(|text| text.parse().ok()).unwrap_or(otherwise)
}
