//! Tests the server's integration with Linux: POSIX ACLs, other Unix users, Docker, systemd and OpenTelemetry.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use rustix::fs::{XattrFlags, getxattr, setxattr};

use crate::process::{BINARY, Outcome, Process, TestDir, skip};
use crate::wire::harness::{TestServer, connected_with};

const ACCESS: &str = "system.posix_acl_access";

/// The user ids of two test users. Each also serves as that user's group id.
const ANN: u32 = 4321;
const BOB: u32 = 4322;

fn set_mode(path: &Path, mode: u32) {
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).unwrap();
}

fn mode_of(path: &Path) -> u32 {
    path.metadata().unwrap().permissions().mode() & 0o777
}

/// Encodes a POSIX ACL that grants `permissions` to the file's owner and to `user`, and nothing to anyone else.
fn acl_for(user: u32, permissions: u16) -> Vec<u8> {
    let none = u32::MAX;
    let entries = [
        (1_u16, permissions, none),
        (2, permissions, user),
        (4, 0, none),
        (16, permissions, none),
        (32, 0, none),
    ];
    let encoded = entries.map(|(tag, bits, id)| {
        [&tag.to_le_bytes()[..], &bits.to_le_bytes(), &id.to_le_bytes()].concat()
    });
    [vec![2, 0, 0, 0], encoded.concat()].concat()
}

fn acl_of(path: &Path) -> Option<Vec<u8>> {
    let mut bytes = vec![0; 1024];
    let len = getxattr(path, ACCESS, bytes.as_mut_slice()).ok()?;
    Some(bytes[..len].to_vec())
}

#[test]
fn acl_setuser_preserves_the_mode_and_posix_acl_of_the_users_file() {
    let dir = &TestDir::new();
    let [with_acl, plain] = ["with.acl", "plain.acl"].map(|name| dir.join(name));
    [&with_acl, &plain].into_iter().for_each(|it| std::fs::write(it, "# Users.\n").unwrap());
    setxattr(&with_acl, ACCESS, &acl_for(ANN, 6), XattrFlags::empty()).unwrap();
    set_mode(&plain, 0o640);
    // New files inherit the directory's default ACL.
    setxattr(&**dir, "system.posix_acl_default", &acl_for(BOB, 7), XattrFlags::empty()).unwrap();
    for file in [&with_acl, &plain] {
        let before = (mode_of(file), acl_of(file));
        let server = TestServer::with(&format!("auth.users_file = {file:?}"));
        server.connect().ok("ACL SETUSER ann on");
        assert_eq!((mode_of(file), acl_of(file)), before, "{file:?}");
    }
}

#[test]
fn servers_of_different_unix_users_share_a_users_file() {
    const SHARED_GROUP: u32 = 4400;
    if !rustix::process::geteuid().is_root() {
        return skip("a test that needs root to start processes of other users");
    }
    for by_acl in [false, true] {
        let dir = &TestDir::new();
        let file = dir.join("users.acl");
        set_mode(dir, 0o777);
        // Put the binary in the test directory, because the test users may lack access to the build directory.
        let binary = dir.join("sierradb");
        if std::fs::hard_link(BINARY, &binary).is_err() {
            let copied = Command::new("cp").arg(BINARY).arg(&binary).status();
            assert!(copied.unwrap().success());
        }
        std::fs::write(&file, "# Users.\n").unwrap();
        chown(&file, Some(ANN), Some(if by_acl { ANN } else { SHARED_GROUP })).unwrap();
        set_mode(&file, 0o660);
        if by_acl {
            setxattr(&file, ACCESS, &acl_for(BOB, 6), XattrFlags::empty()).unwrap();
        } else {
            // Create the private lock file that release 0.6.0 leaves behind.
            let lock = dir.join("users.acl.lock");
            std::fs::write(&lock, "").unwrap();
            chown(&lock, Some(ANN), Some(ANN)).unwrap();
            set_mode(&lock, 0o600);
        }
        let servers = [ANN, BOB].map(|user| {
            let mut server = Command::new(&binary);
            server.env_clear().env("SIERRA_AUTH_USERS_FILE", &file).current_dir(&**dir);
            server.args(["--dir", &format!("data-{user}"), "--client-address", "127.0.0.1:0"]);
            server.uid(user).gid(if by_acl { user } else { SHARED_GROUP });
            Process::spawn(&mut server).ready()
        });
        for (number, server) in servers.iter().rev().cycle().take(4).enumerate() {
            server.connect().ok(&format!("ACL SETUSER user-{number} on"));
        }
        assert_eq!(std::fs::read_to_string(&file).unwrap().matches("user user-").count(), 4);
        assert_eq!(mode_of(&file), 0o660);
    }
}

fn docker_file(name: &str) -> String {
    std::fs::read_to_string(
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../ci/docker").join(name),
    )
    .unwrap()
}

#[test]
fn docker_entrypoint_does_not_follow_symlinks_in_the_data_directory() {
    // Stub out the Docker image's user and binary. Without root, `chown` can only set files to their current owner.
    let own = rustix::process::geteuid().as_raw();
    let owner = if own == 0 { ANN } else { own };
    let script = format!("id() {{ echo 0; }}\n{}", docker_file("entrypoint.sh"))
        .replace("exec setpriv", "exec true")
        .replace("sierradb:sierradb", &owner.to_string())
        .replace("sierradb", &ANN.to_string());
    let cases = [
        ("volume", ""),
        ("link-to-volume", ""),
        ("unused", "serve --dir volume"),
        ("unused", "--dir=volume"),
    ];
    for (data, flags) in cases {
        let dir = &TestDir::new();
        std::fs::create_dir(dir.join("volume")).unwrap();
        ["outside", "volume/inside"].into_iter().for_each(|it| dir.write(it, ""));
        symlink("volume", dir.join("link-to-volume")).unwrap();
        symlink("../outside", dir.join("volume/users.acl")).unwrap();
        // Following a dangling link makes `chown` fail, with or without root.
        symlink("../missing", dir.join("volume/dangling")).unwrap();
        let mut shell = Command::new("sh");
        shell.args(["-c", &script, "entrypoint.sh"]).args(flags.split_whitespace());
        Outcome::of(shell.current_dir(&**dir).env("SIERRA_DIR", dir.join(data))).exits(0);
        let owner_of = |name| dir.join(name).metadata().unwrap().uid();
        assert_eq!(["outside", "volume", "volume/inside"].map(owner_of), [own, owner, owner]);
    }
}

#[test]
fn the_compose_file_publishes_its_ports_only_on_loopback() {
    let compose = docker_file("compose.yml");
    let ports = compose.lines().filter_map(|line| line.trim().strip_prefix("ports: "));
    assert_eq!(
        ports.collect::<Vec<_>>(),
        [9090, 9091, 9092].map(|it| format!("[\"127.0.0.1:{it}:9090\"]"))
    );
}

#[test]
fn readiness_is_sent_to_an_abstract_notify_socket() {
    let dir = &TestDir::new();
    let name = dir.join("notify").display().to_string();
    let socket = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(20))).unwrap();

    let (_server, mut told) =
        (Process::start(dir, &[("NOTIFY_SOCKET", &format!("@{name}"))]), [0; 64]);
    let len = socket.recv(&mut told).unwrap();
    assert_eq!(&told[..len], b"READY=1\n");
}

#[test]
#[cfg(feature = "http")]
fn the_span_of_a_refused_request_has_an_error_status() {
    use serde_json::json;

    let collector = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let (_server, mut client) =
        connected_with(&format!("traces.address = '{}'", collector.local_addr().unwrap()));
    for line in
        ["CONFIG SET slowlog-log-slower-than 0", "EAPPEND s A", "EAPPEND s A EXPECTED_VERSION 7"]
    {
        client.call(line);
    }
    let mut appends = Vec::new();
    while appends.len() < 2 {
        let spans = crate::wire::http::exported(&collector);
        appends
            .extend(spans.as_array().unwrap().iter().filter(|it| it["name"] == "EAPPEND").cloned());
    }
    assert_eq!(
        [&appends[0]["status"], &appends[1]["status"]],
        [&json!({"code": 0}), &json!({"code": 2})]
    );
    let error = json!({"key": "error.type", "value": {"stringValue": "WRONGVER"}});
    assert!(appends[1]["attributes"].as_array().unwrap().contains(&error), "{}", appends[1]);
}
