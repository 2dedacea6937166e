//! The connection flags that all tools share, and the arguments of `dump`, `import`, `bench` and `ping`.

use std::path::PathBuf;

use clap::Args;
use sierradb_protocol::{Position, Syntax, quote_word};

use crate::base::config::{
    self, ConfigError, LoadedSettings, Origin, Value, environment, spelling,
};
use crate::cli::flags::ServeFlags;
use crate::cli::tool::ServerArgs;
use crate::cli::tool::time::{parse_seconds, parse_time};

impl ServerArgs {
    /// Formats the connection flags for a suggested command, each with a leading space. The password is left out.
    pub(super) fn format_flags(&self) -> String {
        let path = |path: &Option<PathBuf>| path.as_ref().map(|it| it.display().to_string());
        let flags = [
            ("server", self.server.clone().filter(|_| !self.is_from_settings)),
            ("config", self.config.clone()),
            ("user", self.user.clone()),
            ("password-file", self.password_file.clone()),
            ("cacert", path(&self.cacert)),
            ("cert", path(&self.cert)),
            ("key", path(&self.key)),
        ];
        let given = flags
            .into_iter()
            .filter_map(|(name, value)| Some((name, quote_word(value?, Syntax::Shell))));
        given.map(|(name, value)| format!(" --{name} {value}")).collect()
    }

    /// Fills in a missing address and password from the local server's configuration. Does not do so with `--server`,
    /// so that the local password is never sent to another server.
    ///
    /// # Errors
    /// Returns [`ConfigError`] if the configuration cannot be loaded, or does not identify one node.
    pub fn load_defaults(&mut self) -> Result<(), ConfigError> {
        self.password.take_if(|password| password.is_empty()); // an empty variable counts as unset
        let variables = environment::prefixed_variables("SIERRA_AUTH")?;
        for name in ["SIERRA_AUTH__PASSWORD", "SIERRA_AUTH_PASSWORD"] {
            let found = variables.iter().find(|(it, value)| it == name && !value.is_empty());
            if let Some((_, value)) = found.filter(|_| self.password_file.is_none())
                && self.password.get_or_insert_with(|| value.clone()) == value
            {
                spelling::require_plain(value)
                    .map_err(|why| ConfigError(format!("invalid {name}: {why}")))?;
            }
        }
        if let Some(path) = &self.password_file {
            self.password = Some(config::read_secret("--password-file", path)?);
        }
        if let Some(servers) = &mut self.server {
            let parse = |it| spelling::server_address(it, self.cacert.is_some());
            let addresses: Result<Vec<_>, _> = servers.split(',').map(parse).collect();
            *servers = addresses.map_err(|why| ConfigError(why.to_owned()))?.join(",");
            return Ok(());
        }
        let flags = ServeFlags { config: self.config.clone(), ..ServeFlags::default() };
        match config::collect_sources(flags.config.as_deref(), flags.settings())
            .and_then(|sources| config::load(&sources))
        {
            Ok(settings) => {
                check_node_selected(&settings)?;
                self.fill_from_settings(&settings);
                if let Some(file) =
                    settings.settings.get("auth.password_file").filter(|_| self.password.is_none())
                {
                    let Ok(path) = config::parse_path(&file.value.to_string());
                    self.password = Some(config::read_secret("auth.password_file", &path)?);
                    self.password_file = Some(path);
                }
                Ok(())
            }
            Err(ConfigError(cause)) => {
                Err(ConfigError(format!("{cause} (or specify the server with --server)")))
            }
        }
    }

    fn fill_from_settings(&mut self, settings: &LoadedSettings) {
        let text = |key: &str| settings.settings.get(key).map(|setting| setting.value.to_string());
        let reachable = |address: String| match sierradb_net::split_address(&address) {
            None | Some((_, 0)) => None,
            Some(("0.0.0.0" | "::", port)) => Some(format!("127.0.0.1:{port}")),
            Some(_) => Some(address),
        };
        self.is_from_settings = true;
        self.server = text("network.client_address").and_then(reachable);
        self.http_address = text("http.address").and_then(reachable);
        self.password = self.password.take().or_else(|| text("auth.password"));
    }
}

/// Fails if the configuration has `[[nodes]]` entries and it is unclear which node to connect to.
fn check_node_selected(settings: &LoadedSettings) -> Result<(), ConfigError> {
    let address = settings.settings.get("network.client_address").map(|setting| &setting.origin);
    let is_given = matches!(address, Some(Origin::Environment(_) | Origin::Flag(_)));
    let index = settings.settings.get("node.index").map(|setting| setting.value.clone());
    let is_known = match index {
        Some(Value::Number(index)) => index < settings.node_entries,
        _ => settings.node_entries == 1,
    };
    if settings.node_entries == 0 || is_given || is_known {
        return Ok(());
    }
    let file = settings.config_file.as_deref().unwrap_or("the configuration");
    let count = settings.node_entries;
    Err(ConfigError(format!(
        "{file} has {count} [[nodes]] entries: choose a server with --server HOST:PORT, or set SIERRA_NODE_INDEX (the first node is 0)"
    )))
}

/// Arguments of `ping`.
#[derive(Debug, Clone, Args)]
pub struct PingArgs {
    /// Check only that the server responds, not that it accepts appends; during startup, this needs http.address
    #[arg(long)]
    pub alive: bool,
    /// Do not fail if access is denied: query /readyz instead if http.address is set, otherwise check only that the server responds
    #[arg(long, conflicts_with = "alive")]
    pub login_optional: bool,
    /// Fail if the check takes longer than this
    #[arg(short, long, value_name = "SECONDS", default_value_t = 3, value_parser = parse_seconds)]
    pub timeout: u64,
    /// The server to connect to
    #[command(flatten)]
    pub server: ServerArgs,
}

/// Which events are printed.
#[derive(Debug, Clone, Default, Args)]
pub struct DumpFilter {
    /// Print only the events of this stream
    #[arg(long, value_name = "ID")]
    pub stream: Option<String>,
    /// Partition key of the stream, if its events were appended with an explicit one
    #[arg(long, value_name = "UUID", requires = "stream")]
    pub partition_key: Option<uuid::Uuid>,
    /// Print only the events of the partition with this number, or those with this partition key
    #[arg(short, long, value_name = "N", conflicts_with = "stream")]
    pub partition: Option<String>,
    /// Print only events with this name. If repeated, events with any of the names
    #[arg(long, value_name = "NAME", conflicts_with = "segment")]
    pub name: Vec<String>,
    /// Print only events whose stream id begins with this text, such as @acme/ for a tenant. If repeated, with any of the texts
    #[arg(long, value_name = "TEXT", conflicts_with = "segment")]
    pub prefix: Vec<String>,
    /// Print only events with this tag. If repeated, events with all of the tags
    #[arg(long, value_name = "TAG", conflicts_with = "segment")]
    pub tag: Vec<String>,
    /// Print only events at or after this time: ISO 8601 with a zone (2024-10-18T10:30:00Z) or milliseconds since 1970
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    pub since: Option<u64>,
    /// Print only events before this time, in the same format as --since
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    pub until: Option<u64>,
    /// Skip unreadable events and list them on stderr, instead of failing. The dump is then unordered, and has no trims
    #[arg(long)]
    pub skip_damaged: bool,
    /// Print one partition after another, instead of all events in the order of EALL ORDERED. An import then gives them
    /// another order
    #[arg(long, conflicts_with_all = ["segment", "ordered"])]
    pub unordered: bool,
    /// The default
    #[arg(long, hide = true, conflicts_with_all = ["segment", "skip_damaged"])]
    pub ordered: bool,
    /// Print only the events after this position, such as the one in the last line that an earlier dump wrote to stderr
    #[arg(long, value_name = "POSITION", value_parser = parse_position)]
    #[arg(conflicts_with_all = ["segment", "skip_damaged", "unordered", "stream", "partition_key", "partition", "trimmed"])]
    pub after: Option<Position>,
    /// Print only events, without the line for each trimmed stream that lets an import keep its versions
    #[arg(long, conflicts_with_all = ["segment", "trimmed"])]
    pub no_trims: bool,
    /// Print the line for a trimmed stream also with --stream
    #[arg(long, conflicts_with_all = ["segment", "skip_damaged", "name", "tag", "since", "until"])]
    pub trimmed: bool,
}

fn parse_position(text: &str) -> Result<Position, &'static str> {
    Position::from_word(text.trim().as_bytes())
        .ok_or("expected 36 lower-case hexadecimal digits, as WITHPOSITION returns them")
}

/// Arguments of `import`.
#[derive(Debug, Clone, Default, Args)]
pub struct ImportArgs {
    /// File of JSON objects, one per line or in an array, optionally compressed with gzip or zstd; - reads stdin
    #[arg(value_name = "FILE")]
    pub file: String,
    /// Name of the input, from which events without event_id get their ids. Each line of a name is stored only once. Such
    /// events need this flag unless the database is empty [default: the name of the file, or stdin]
    #[arg(long, value_name = "NAME")]
    pub source: Option<String>,
    /// Ignore stream_version and append each event at the end of its stream, in the order of the file. Use this if the file has
    /// only part of a stream, or if the stream already has other events
    #[arg(long)]
    pub renumber: bool,
    /// Convert partition keys that follow from another key rule to the server's rule (partition.key_rule). Other keys are
    /// kept, unless the server's rule is single. A transaction whose events would get different keys is an error
    #[arg(long)]
    pub rekey: bool,
    /// Keep partition keys that follow from another key rule, and store a stream whose id belongs to another key as a
    /// second stream. Use this if your applications name these keys themselves
    #[arg(long, conflicts_with = "rekey")]
    pub keep_keys: bool,
    /// Accept a dump that lacks lines, one that continues a dump which the database lacks, and an empty input
    #[arg(long)]
    pub partial: bool,
    /// Keep only the order within each partition, even if the file is ordered. This is much faster in a cluster, or with --renumber
    #[arg(long)]
    pub unordered: bool,
    /// Store nothing, and list all lines that are invalid or that conflict with other lines or with the database
    #[arg(long)]
    pub dry_run: bool,
    /// The server to connect to
    #[command(flatten)]
    pub server: ServerArgs,
}

/// Arguments of `bench`.
#[derive(Debug, Clone, Args)]
pub struct BenchArgs {
    /// The server to measure
    #[command(flatten)]
    pub server: ServerArgs,
    /// Number of concurrent connections
    #[arg(short, long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub clients: u32,
    /// Number of appends that each connection sends before it waits for the replies
    #[arg(short, long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub pipeline: u32,
    /// Duration of the benchmark
    #[arg(short = 't', long, value_name = "SECONDS", default_value_t = 10, value_parser = parse_seconds)]
    pub seconds: u64,
    /// Payload size of each event
    #[arg(long, value_name = "BYTES", default_value_t = 256, value_parser = clap::value_parser!(u32).range(0..=1_000_000))]
    pub payload: u32,
    /// Number of streams to append to
    #[arg(long, value_name = "N", default_value_t = 1_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000_000))]
    pub streams: u64,
}

impl BenchArgs {
    /// Returns whether the user has chosen a running server.
    pub(crate) fn names_server(&self) -> bool {
        self.server.server.is_some() || self.server.config.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::config::{ConfigFile, Sources, load};

    fn filled(environment: &[(&str, &str)], given: ServerArgs) -> ServerArgs {
        let environment = environment.iter().map(|(k, v)| ((*k).into(), (*v).into())).collect();
        let mut args = given;
        args.fill_from_settings(&load(&Sources { environment, ..Sources::default() }).unwrap());
        args
    }

    #[test]
    fn address_and_password_default_to_the_local_configuration() {
        let found = filled(
            &[
                ("SIERRA_NETWORK_CLIENT_ADDRESS", "0.0.0.0:9191"),
                ("SIERRA_AUTH__PASSWORD", "secret"),
            ],
            ServerArgs::default(),
        );
        assert_eq!(
            (found.address(), found.password.as_deref()),
            ("127.0.0.1:9191", Some("secret"))
        );
        let own = ServerArgs { password: Some("mine".to_owned()), ..ServerArgs::default() };
        let found = filled(&[("SIERRA_NETWORK_CLIENT_ADDRESS", "db:1")], own);
        assert_eq!((found.address(), found.password.as_deref()), ("db:1", Some("mine")));
        assert_eq!(filled(&[], ServerArgs::default()).address(), "127.0.0.1:9090");
    }

    #[test]
    fn a_multi_node_configuration_needs_a_node_index_or_address() {
        let file = ConfigFile {
            name: "sierra.toml".to_owned(),
            text: "[[nodes]]\n[nodes.network]\nclient_address = \"127.0.0.1:9191\"\n[[nodes]]"
                .to_owned(),
        };
        let check = |environment: &[(&str, &str)]| {
            let environment = environment.iter().map(|(k, v)| ((*k).into(), (*v).into())).collect();
            let sources = Sources { file: Some(file.clone()), environment, ..Sources::default() };
            check_node_selected(&load(&sources).unwrap()).map_err(|error| error.to_string())
        };
        let refused = check(&[]).unwrap_err();
        assert!(
            refused.contains("sierra.toml has 2 [[nodes]] entries: choose a server"),
            "{refused}"
        );
        assert_eq!(check(&[("SIERRA_NODE_INDEX", "2")]), Err(refused));
        assert_eq!(check(&[("SIERRA_NODE_INDEX", "0")]), Ok(()));
        assert_eq!(check(&[("SIERRA_NETWORK_CLIENT_ADDRESS", "db:1")]), Ok(()));
    }

    #[test]
    fn locally_configured_password_is_not_used_if_the_server_flag_is_given() {
        let mut args =
            ServerArgs { server: Some("elsewhere:9090".to_owned()), ..ServerArgs::default() };
        args.load_defaults().unwrap();
        assert_eq!((args.address(), args.password.as_deref()), ("elsewhere:9090", None));
    }
}
