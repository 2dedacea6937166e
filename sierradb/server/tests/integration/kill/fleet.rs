//! Servers as a service manager runs them: each has one command line for its whole life, fixed ports and a log file.

use std::fs::File;
use std::io::Write;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, Command, Output};
use std::time::{Duration, Instant};

use crate::kill::raw::{Connection, Reply};
use crate::ports;
use crate::small_disk::SmallDisk;

/// Test machines are busy.
const PATIENCE: Duration = Duration::from_secs(90);

pub(crate) const READY: &str = "ready to receive connections";

/// The configuration and files of a server that a test can start and stop repeatedly.
pub(crate) struct Unit {
    folder: tempfile::TempDir,
    pub(crate) client: SocketAddr,
    pub(crate) cluster: SocketAddr,
    pub(crate) flags: Vec<String>,
    pub(crate) settings: Vec<(&'static str, &'static str)>,
    /// A dedicated file system for the data directory, if the test needs one.
    pub(crate) disk: Option<SmallDisk>,
    child: Option<Child>,
}

impl Drop for Unit {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            writeln!(std::io::stderr(), "log of {}:\n{}", self.client, self.log()).ok();
        }
    }
}

/// Calls `look` until it returns something.
pub(crate) fn eventually<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let late_at = Instant::now() + PATIENCE;
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(Instant::now() < late_at, "waited in vain: {what}");
        std::thread::sleep(Duration::from_millis(50));
    }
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
            child: None,
        }
    }

    pub(crate) fn joining(host: &Self, settings: &[(&'static str, &'static str)]) -> Self {
        Self::new(&["--join", &host.client.to_string()], settings)
    }

    pub(crate) fn dir(&self) -> PathBuf {
        self.disk.as_ref().map_or(self.folder.path(), SmallDisk::path).join("data")
    }

    pub(crate) fn multiaddr(&self) -> String {
        format!("/ip4/127.0.0.1/tcp/{}", self.cluster.port())
    }

    /// Starts the server with an empty log, without waiting until it is ready.
    pub(crate) fn start(&mut self) -> &mut Self {
        let log = File::create(self.folder.path().join("log")).unwrap();
        let child = Command::new(env!("CARGO_BIN_EXE_sierradb"))
            .env_clear()
            .env("SIERRA_SEGMENT_SIZE_BYTES", "524288")
            .env("SIERRA_STORAGE_MIN_FREE_BYTES", "0")
            .env("SIERRA_BUCKET_COUNT", "2")
            .envs(self.settings.iter().copied())
            .args(["--client-address", &self.client.to_string()])
            .args(["--cluster-address", &self.multiaddr(), "--dir"])
            .arg(self.dir())
            .args(&self.flags)
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn();
        assert!(self.child.replace(child.unwrap()).is_none(), "it runs already");
        self
    }

    pub(crate) fn kill(&mut self) -> &mut Self {
        if let Some(mut child) = self.child.take() {
            child.kill().ok(); // it may have ended
            child.wait().unwrap();
        }
        self
    }

    pub(crate) fn signal(&self, name: &str) {
        let id = self.child.as_ref().unwrap().id().to_string();
        assert!(Command::new("kill").args([name, &id]).status().unwrap().success());
    }

    pub(crate) fn lose_disk(&mut self) -> &mut Self {
        std::fs::remove_dir_all(self.kill().dir()).unwrap();
        self
    }

    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(self.folder.path().join("log")).unwrap_or_default()
    }

    /// Waits until the log contains `words`.
    pub(crate) fn logs(&self, words: &str) {
        eventually(words, || self.log().contains(words).then_some(()));
    }

    /// Waits for the server to exit, and asserts exit code 1 and that the log contains `words`.
    pub(crate) fn fails_with(&mut self, words: &str) {
        let status = eventually("its end", || self.child.as_mut().unwrap().try_wait().unwrap());
        self.child = None;
        assert_eq!(status.code(), Some(1));
        assert!(self.log().contains(words), "no {words:?}");
    }

    /// Sends one request. `login` is empty, or a user and a password. Returns `None` if the connection fails.
    pub(crate) fn ask(&self, login: &[&str], request: &str) -> Option<Reply> {
        let mut connection = Connection::open(self.client).ok()?;
        if let [user, password] = login {
            connection
                .call(&[b"HELLO", b"3", b"AUTH", user.as_bytes(), password.as_bytes()])
                .ok()?;
        }
        connection.call(&request.split(' ').map(str::as_bytes).collect::<Vec<_>>()).ok()
    }

    /// Runs `sierradb cluster …` against this server.
    pub(crate) fn tool(&self, login: &[&str], words: &str) -> Output {
        let mut tool = Command::new(env!("CARGO_BIN_EXE_sierradb"));
        tool.env_clear().arg("cluster").args(words.split(' '));
        tool.args(["--server", &self.client.to_string()]);
        if let [user, password] = login {
            tool.args(["--user", user, "--password", password]);
        }
        tool.output().unwrap()
    }

    /// Runs `sierradb cluster …` against this server, and asserts that it succeeds.
    pub(crate) fn orders(&self, login: &[&str], words: &str) {
        let output = self.tool(login, words);
        assert!(output.status.success(), "cluster {words}: {output:?}");
    }

    /// Returns the server's reply to `ECLUSTER NODES`.
    pub(crate) fn nodes(&self, login: &[&str]) -> Vec<Reply> {
        let Some(Reply::List(nodes)) = self.ask(login, "ECLUSTER NODES") else {
            panic!("no nodes")
        };
        nodes
    }
}

/// Starts one server, joins two more, and waits until all buckets are replicated.
pub(crate) fn grown(settings: &[(&'static str, &'static str)]) -> [Unit; 3] {
    grow(Unit::new(&[], settings), settings)
}

/// Starts three nodes like `grown`, but from a directory without feature flags or shared users, as older releases
/// created.
pub(crate) fn upgraded(settings: &[(&'static str, &'static str)]) -> [Unit; 3] {
    let mut first = Unit::new(&[], settings);
    first.start().logs(READY);
    std::fs::remove_file(first.kill().dir().join("users.new")).unwrap();
    grow(first, settings)
}

fn grow(mut first: Unit, settings: &[(&'static str, &'static str)]) -> [Unit; 3] {
    first.flags.push("--allow-join".to_owned());
    first.start().logs(READY);
    let [second, third] = [(); 2].map(|()| {
        let mut unit = Unit::joining(&first, settings);
        unit.start().logs(READY);
        unit
    });
    first.orders(&[], "wait");
    [first, second, third]
}
