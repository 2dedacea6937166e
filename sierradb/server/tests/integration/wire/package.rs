//! Checks the systemd units of the Debian package against each other and against their settings.

use crate::process::{Process, SERVE, TestDir, refused, run};

const SERVER_UNIT: &str = include_str!("../../../../../ci/package/sierradb.service");
const BACKUP_UNIT: &str = include_str!("../../../../../ci/package/sierradb-backup.service");
const BACKUP_SETTINGS: &str = include_str!("../../../../../ci/package/backup.env");

#[test]
fn the_backup_unit_is_hardened_like_the_server_unit() {
    let hardening = SERVER_UNIT.lines().skip_while(|line| !line.starts_with("NoNewPrivileges="));
    let missing = hardening.filter(|line| !BACKUP_UNIT.lines().any(|it| it == *line));
    assert_eq!(missing.collect::<Vec<_>>(), ["ProtectSystem=strict"]);
}

#[test]
fn the_backup_settings_name_every_variable_of_the_unit_and_set_none() {
    assert!(BACKUP_SETTINGS.lines().all(|line| line.is_empty() || line.starts_with('#')));
    let command = BACKUP_UNIT.lines().find(|line| line.starts_with("ExecStart=")).unwrap();
    for variable in command.split(' ').filter(|word| word.starts_with('$')) {
        let name = variable.trim_matches(['$', '{', '}']);
        assert!(BACKUP_SETTINGS.contains(&format!("\n#{name}=")), "{name}");
    }
}

#[test]
fn the_server_unit_starts_only_on_a_database_that_was_created_for_it() {
    let variables =
        SERVER_UNIT.lines().filter_map(|it| it.strip_prefix("Environment=")?.split_once('='));
    let (dir, variables) = (&TestDir::new(), Vec::from_iter(variables));
    let (_, error) = refused(dir, &SERVE, &variables);
    assert!(error.contains("run `sierradb create`"), "{error}");
    assert!(!dir.join("data/manifest").exists());

    dir.write("sierra.toml", "partition.key_rule = 'single'");
    run(dir, "create --dir data").exits(0).prints("created a database");
    Process::start(dir, &variables).resp3().store("EAPPEND seat-1 Booked");
    run(dir, "create --dir data").exits(0).prints("already holds");
    let server = Process::start(dir, &variables);
    server.resp3().fails("EAPPEND seat-1 Booked EXPECTED_VERSION empty", "WRONGVER");
}
