//! Directories, ports and settings for the processes of a test cluster.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::kill::raw::{Connection, Reply};
use crate::ports;
use crate::process::{Outcome, Process, READY, TestDir, command, eventually, run, run_at};
use crate::small_disk::SmallDisk;

/// The setting that lets other nodes join a single server.
pub(crate) const FIRST: (&str, &str) = ("SIERRA_CLUSTER_ALLOW_JOIN", "true");

pub(crate) fn multiaddr(addr: SocketAddr) -> String {
    format!("/ip4/{}/tcp/{}", addr.ip(), addr.port())
}

/// Returns a command for a server with small segments and without multicast discovery.
fn node_command(dir: &Path, settings: &[(&str, &str)]) -> Command {
    let mut node = command(Path::new("/"), &["--dir", dir.to_str().unwrap()]);
    node.env("SIERRA_SEGMENT_SIZE_BYTES", "524288").env("SIERRA_STORAGE_MIN_FREE_BYTES", "0");
    node.env("SIERRA_NETWORK_MDNS", "false").envs(settings.iter().copied());
    node
}

/// Starts a server on the data directory `dir` and a free client port, without waiting until it is ready.
pub(crate) fn start_node(dir: &Path, settings: &[(&str, &str)]) -> Process {
    Process::spawn(node_command(dir, settings).args(["--client-address", "127.0.0.1:0"]))
}

/// The data directories (`node0` to `node5`) and cluster addresses of nodes whose settings change between starts.
pub(crate) struct Site {
    pub(crate) root: TestDir,
    pub(crate) addrs: [SocketAddr; 6],
}

impl Site {
    pub(crate) fn new() -> Self {
        Self { root: TestDir::new(), addrs: std::array::from_fn(|_| ports::address()) }
    }

    pub(crate) fn dir(&self, node: usize) -> PathBuf {
        self.root.join(format!("node{node}"))
    }

    /// Starts a node without waiting until it is ready.
    pub(crate) fn begin(&self, node: usize, settings: &[(&str, &str)]) -> Process {
        let own = [("SIERRA_NETWORK_CLUSTER_ADDRESS", &*multiaddr(self.addrs[node]))];
        start_node(&self.dir(node), &[&own, settings].concat())
    }

    /// Starts `node` and joins it to the cluster through the server at `at`. The node is deliberately configured with a
    /// different bucket count than the cluster has.
    pub(crate) fn join(&self, node: usize, at: SocketAddr) -> Process {
        let settings = [("SIERRA_CLUSTER_JOIN", &*at.to_string()), ("SIERRA_BUCKET_COUNT", "8")];
        self.begin(node, &settings).ready()
    }

    /// Runs a `sierradb` subcommand in the parent of the data directories.
    pub(crate) fn run(&self, line: &str) -> Outcome {
        run(&self.root, line)
    }
}

/// The configuration and files of a server that a test can start and stop repeatedly.
pub(crate) struct Unit {
    /// Declared first, so that the process is killed before its files are removed.
    process: Option<Process>,
    folder: tempfile::TempDir,
    pub(crate) client: SocketAddr,
    pub(crate) cluster: SocketAddr,
    pub(crate) flags: Vec<String>,
    pub(crate) settings: Vec<(&'static str, &'static str)>,
    /// A dedicated file system for the data directory, if the test needs one.
    pub(crate) disk: Option<SmallDisk>,
}

impl Unit {
    pub(crate) fn new(flags: &[&str], settings: &[(&'static str, &'static str)]) -> Self {
        Self {
            folder: tempfile::tempdir().unwrap(),
            client: ports::address(),
            cluster: ports::address(),
            flags: flags.iter().map(|flag| (*flag).to_owned()).collect(),
            settings: settings.to_vec(),
            disk: None,
            process: None,
        }
    }

    pub(crate) fn joining(host: &Self, settings: &[(&'static str, &'static str)]) -> Self {
        Self::new(&["--join", &host.client.to_string()], settings)
    }

    pub(crate) fn dir(&self) -> PathBuf {
        self.disk.as_ref().map_or(self.folder.path(), SmallDisk::path).join("data")
    }

    pub(crate) fn multiaddr(&self) -> String {
        multiaddr(self.cluster)
    }

    /// Starts the server with a fresh output log, without waiting until it is ready.
    pub(crate) fn start(&mut self) -> &mut Self {
        let settings = [&[("SIERRA_BUCKET_COUNT", "2")], &self.settings[..]].concat();
        let mut node = node_command(&self.dir(), &settings);
        node.args(["--client-address", &self.client.to_string()]);
        node.args(["--cluster-address", &self.multiaddr()]).args(&self.flags);
        assert!(self.process.replace(Process::spawn(&mut node)).is_none(), "it runs already");
        self
    }

    /// Starts the server and waits until it is ready.
    pub(crate) fn started(mut self) -> Self {
        self.start().logs(READY);
        self
    }

    pub(crate) fn kill(&mut self) -> &mut Self {
        self.process = None;
        self
    }

    pub(crate) fn signal(&self, name: &str) {
        self.process.as_ref().unwrap().signal(name);
    }

    pub(crate) fn lose_disk(&mut self) -> &mut Self {
        std::fs::remove_dir_all(self.kill().dir()).unwrap();
        self
    }

    pub(crate) fn log(&self) -> String {
        self.process.as_ref().unwrap().log()
    }

    /// Waits until the log contains `words`.
    pub(crate) fn logs(&self, words: &str) {
        eventually(words, || self.log().contains(words).then_some(()));
    }

    /// Waits for the server to exit, and asserts exit code 1 and that the log contains `words`.
    pub(crate) fn fails_with(&mut self, words: &str) {
        self.process.take().unwrap().fails_with(words);
    }

    /// Sends one request. `login` is empty, or a user and a password. Returns `None` if the connection fails.
    pub(crate) fn ask(&self, login: &[&str], request: &str) -> Option<Reply> {
        let mut connection = Connection::open(self.client).ok()?;
        if let [user, password] = login {
            connection.try_ask(&format!("HELLO 3 AUTH {user} {password}")).ok()?;
        }
        connection.try_ask(request).ok()
    }

    /// Runs `sierradb cluster …` against this server.
    pub(crate) fn tool(&self, login: &[&str], words: &str) -> Outcome {
        let flags = ["--user", "--password"].into_iter().zip(login).flat_map(|(a, b)| [a, b]);
        run_at(self.client, &format!("cluster {words} {}", Vec::from_iter(flags).join(" ")))
    }

    /// Runs `sierradb cluster …` against this server, and asserts that it succeeds.
    pub(crate) fn orders(&self, login: &[&str], words: &str) {
        self.tool(login, words).exits(0);
    }

    /// Returns the server's reply to `ECLUSTER NODES`.
    pub(crate) fn nodes(&self, login: &[&str]) -> Vec<Reply> {
        self.ask(login, "ECLUSTER NODES").unwrap().items().to_vec()
    }
}

/// Starts one server, joins two more, and waits until all buckets are replicated.
pub(crate) fn grown(settings: &[(&'static str, &'static str)]) -> [Unit; 3] {
    grow(Unit::new(&[], settings), settings)
}

/// Starts three nodes like `grown`, but from a directory without shared users, as older releases
/// created.
pub(crate) fn upgraded(settings: &[(&'static str, &'static str)]) -> [Unit; 3] {
    let mut first = Unit::new(&[], settings).started();
    std::fs::remove_file(first.kill().dir().join("users.new")).unwrap();
    grow(first, settings)
}

fn grow(mut first: Unit, settings: &[(&'static str, &'static str)]) -> [Unit; 3] {
    first.flags.push("--allow-join".to_owned());
    first.start().logs(READY);
    let [second, third] = [(); 2].map(|()| Unit::joining(&first, settings).started());
    first.orders(&[], "wait");
    [first, second, third]
}
