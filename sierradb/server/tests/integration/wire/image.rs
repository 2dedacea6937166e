//! Runs the entrypoint of the Docker image with the image's `ENV` and `CMD`, in a folder that stands for `/app`.

use std::os::unix::fs::{PermissionsExt, symlink};
use std::process::Command;

use crate::machines::Machines;
use crate::process::{BINARY, Outcome, Process, TestDir, command};

const DOCKERFILE: &str = include_str!("../../../../../ci/docker/Dockerfile");
const ENTRYPOINT: &str = include_str!("../../../../../ci/docker/entrypoint.sh");

fn new_container() -> TestDir {
    let app = TestDir::new();
    symlink(BINARY, app.join("sierradb")).unwrap();
    // As root, the entrypoint would switch to a user that only the image has.
    app.write("id", "#!/bin/sh\necho 10001\n");
    std::fs::set_permissions(app.join("id"), PermissionsExt::from_mode(0o755)).unwrap();
    app
}

fn entrypoint(app: &TestDir, variables: &[(&str, &str)], flags: &[&str]) -> Command {
    let [dockerfile, entrypoint] =
        [DOCKERFILE, ENTRYPOINT].map(|it| it.replace("/app", app.to_str().unwrap()));
    let lines = |name| dockerfile.lines().filter_map(move |it| it.strip_prefix(name));
    let default: Vec<&str> = serde_json::from_str(lines("CMD ").next().unwrap()).unwrap();
    let mut command = Command::new("/bin/sh");
    command.args(["-c", &entrypoint, "entrypoint.sh"]).args(if flags.is_empty() {
        &default
    } else {
        flags
    });
    command.current_dir(&**app).env_clear().env("PATH", &**app).env("HOME", &**app);
    command.envs(lines("ENV ").map(|it| it.split_once('=').unwrap()));
    command.envs(variables.iter().copied());
    command
}

/// Like `entrypoint`, for a server on a free port of this machine.
fn on_loopback(app: &TestDir, variables: &[(&str, &str)], flags: &[&str]) -> Command {
    let mut command = entrypoint(app, variables, flags);
    command.env("SIERRA_NETWORK_CLIENT_ADDRESS", "127.0.0.1:0");
    command
}

/// Starts and stops the server, and returns its log.
fn run(app: &TestDir, variables: &[(&str, &str)], flags: &[&str]) -> String {
    let server = Process::spawn(&mut on_loopback(app, variables, flags)).ready();
    assert!(server.addr.ip().is_loopback());
    server.log()
}

fn databases(app: &TestDir) -> Vec<&'static str> {
    ["data", "file", "variable"]
        .into_iter()
        .filter(|it| app.join(it).join("manifest").exists())
        .collect()
}

#[test]
fn variables_and_the_configuration_file_override_the_defaults_of_the_image() {
    let app = &new_container();
    run(app, &[("SIERRA_DIR", "variable")], &[]);
    assert_eq!(databases(app), ["variable"]);
    app.write("sierra.toml", "dir = 'file'");
    run(app, &[], &[]);
    assert_eq!(databases(app), ["file", "variable"]);
}

#[test]
fn a_flag_keeps_the_data_in_the_volume() {
    let app = &new_container();
    run(app, &[], &["--key-rule", "single"]);
    assert_eq!(databases(app), ["data"]);
}

#[test]
fn a_setting_that_older_images_ignored_does_not_hide_the_database_in_the_volume() {
    let (app, variables) = (&new_container(), [("SIERRA_DIR", "variable")]);
    assert!(!run(app, &[], &[]).contains("ignoring dir"));
    assert!(run(app, &variables, &[]).contains("ignoring dir = variable"));
    assert_eq!(databases(app), ["data"]);
    std::fs::rename(app.join("data"), app.join("variable")).unwrap();
    run(app, &variables, &[]);
    assert_eq!(databases(app), ["variable"]);
    run(app, &[], &[]);
    Outcome::of(&mut on_loopback(app, &variables, &[])).exits(1).reports("choose one with --dir");
}

#[test]
fn other_machines_reach_the_image_but_not_a_plain_server() {
    let Some(machines) = Machines::new() else { return };
    let app = &new_container();
    let ping = |machine, host: &str| {
        let ping = command(app, &["ping", "--server", &format!("{host}:9090")]);
        Outcome::of(&mut machines.on(machine, &ping))
    };
    let plain = Process::spawn(&mut machines.on(0, &command(app, &["--dir", "./data"]))).ready();
    assert!(plain.log().contains("only this machine can connect"));
    ping(0, "127.0.0.1").exits(0);
    ping(1, Machines::HOSTS[0]).exits(3).reports("failed to connect");
    plain.stop();

    let image = Process::spawn(&mut machines.on(0, &entrypoint(app, &[], &[]))).ready();
    ping(1, Machines::HOSTS[0]).exits(0);
    image.stop();

    app.write("sierra.toml", "network.client_address = '127.0.0.1:9090'");
    let _configured = Process::spawn(&mut machines.on(0, &entrypoint(app, &[], &[]))).ready();
    ping(1, Machines::HOSTS[0]).exits(3);
}
