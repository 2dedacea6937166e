//! A database or a backup on a disk that is not mounted must not be taken for a new one.

use std::path::Path;
use std::process::Command;

use crate::process::{Outcome, Process, TestDir, command, skip};

const REFUSAL: &str = "Mount the right disk";

/// The folder `mnt` of a test, on which its folder `disk` can be mounted. It is unmounted on drop.
struct Machine(TestDir);

impl Machine {
    /// Returns `None` if this process is not permitted to mount.
    fn with_mounted_disk() -> Option<Self> {
        let machine = Self(TestDir::new());
        ["disk", "mnt"].iter().for_each(|it| std::fs::create_dir(machine.0.join(it)).unwrap());
        let is_mounted = machine.shell("mount --bind disk mnt");
        if !is_mounted {
            skip("tests that need to mount a disk");
        }
        is_mounted.then_some(machine)
    }

    fn shell(&self, line: &str) -> bool {
        Outcome::of(Command::new("sh").args(["-c", line]).current_dir(&*self.0)).code == 0
    }

    fn command(&self, line: &str) -> Command {
        let mut command = command(&self.0, &line.split(' ').collect::<Vec<_>>());
        command.env("HOME", self.0.join("home")).env("SIERRA_SEGMENT_SIZE_BYTES", "131072");
        command.env("SIERRA_NETWORK_CLIENT_ADDRESS", "127.0.0.1:0");
        command
    }

    fn serve(&self, flags: &str) -> Process {
        Process::spawn(&mut self.command(flags))
    }

    fn run(&self, line: &str) -> Outcome {
        Outcome::of(&mut self.command(line))
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.shell("umount -l mnt");
    }
}

fn is_empty(dir: &Path) -> bool {
    dir.read_dir().unwrap().next().is_none()
}

#[test]
fn a_server_does_not_create_a_database_in_place_of_one_on_a_missing_disk() {
    let Some(machine) = Machine::with_mounted_disk() else { return };
    assert!(machine.shell("ln -s mnt link"));
    let server = machine.serve("--dir mnt/data").ready();
    server.resp3().store("EAPPEND seat-1 Booked");
    machine.run(&format!("backup copy --server {}", server.addr)).exits(0);
    server.kill();

    assert!(machine.shell("umount mnt"));
    let founder = "--node-count 3 --node-index 0 --seed /ip4/127.0.0.1/tcp/1 --dir mnt/data";
    for flags in ["--dir mnt/data", "--dir ./mnt/data/", "--dir link/data", founder] {
        machine.serve(flags).fails_with(REFUSAL);
    }
    machine.run("restore copy mnt/data").exits(3).reports(REFUSAL);
    assert!(is_empty(&machine.0.join("mnt")));

    assert!(machine.shell("mount --bind disk mnt"));
    let server = machine.serve("--dir mnt/data").ready();
    server.resp3().fails("EAPPEND seat-1 Booked EXPECTED_VERSION empty", "WRONGVER");
    server.kill();
    assert!(machine.shell("rm -r mnt/data"));
    machine.serve("--dir mnt/data").ready().kill();

    assert!(machine.shell("umount mnt"));
    machine.serve("--dir mnt/data --accept-new-disk").ready().kill();
    machine.serve("--dir mnt/data").ready().kill();
}

#[test]
fn a_database_can_move_between_disks_but_its_old_copy_is_not_served() {
    let Some(machine) = Machine::with_mounted_disk() else { return };
    assert!(machine.shell("umount mnt"));
    machine.serve("--dir mnt/data").ready().stop();

    assert!(machine.shell("mount --bind disk mnt"));
    machine.serve("--dir mnt/data").fails_with("which has no database");
    assert!(machine.shell("umount mnt && cp -a mnt/data disk && mount --bind disk mnt"));
    machine.serve("--dir mnt/data").ready().stop();

    assert!(machine.shell("umount mnt"));
    machine.serve("--dir mnt/data").fails_with("which has an older database");
    assert!(machine.shell("rm -r mnt/data && cp -a disk/data mnt"));
    machine.serve("--dir mnt/data").ready();
}

#[test]
fn a_backup_does_not_begin_again_on_the_mount_point_of_a_missing_disk() {
    let Some(machine) = Machine::with_mounted_disk() else { return };
    let server = machine.serve("--dir data").ready();
    server.resp3().store("EAPPEND order-1 Placed");
    let backup = |words: &str| format!("backup {words} --server {}", server.addr);
    machine.run(&backup("mnt/backup")).exits(0);

    assert!(machine.shell("umount mnt"));
    for words in ["mnt/backup", "mnt/backup --follow"] {
        machine.run(&backup(words)).exits(3).reports(REFUSAL);
        // Without a state folder, the server knows.
        Outcome::of(machine.command(&backup(words)).env_remove("HOME")).exits(3).reports(REFUSAL);
    }
    assert!(is_empty(&machine.0.join("mnt")));

    Outcome::of(machine.command(&backup("second")).env_remove("HOME")).exits(0);
    assert!(machine.shell("mkdir third"));
    machine.run(&backup("third")).exits(0);
    machine.run(&backup("mnt/backup --accept-new-disk")).exits(0);
    machine.run(&backup("mnt/backup")).exits(0);
}

#[test]
fn a_new_path_is_refused_on_the_mount_point_of_a_missing_disk() {
    let Some(machine) = Machine::with_mounted_disk() else { return };
    let server = machine.serve("--dir data").ready();
    server.resp3().store("EAPPEND order-1 Placed");
    let backup = |words: &str| format!("backup {words} --server {}", server.addr);
    machine.run(&backup("mnt/january")).exits(0);

    assert!(machine.shell("umount mnt && touch mnt/.keep && mkdir other"));
    let mut without_records = machine.command(&backup("mnt/february"));
    Outcome::of(without_records.env_remove("HOME")).exits(3).reports(REFUSAL);
    // No record is about this directory, so the server decides.
    machine.run(&backup("other/february")).exits(3).reports(REFUSAL);
    assert!(machine.shell("mkdir mnt/logs"));
    machine.run(&backup("mnt/february")).exits(3).reports(REFUSAL);
    machine.serve("--dir mnt/data").fails_with(REFUSAL);

    machine.run(&backup("mnt/february --accept-new-disk")).exits(0);
    machine.run(&backup("mnt/march")).exits(0);
}
