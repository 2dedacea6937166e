//! Two machines with a cable between them, as network namespaces. Nothing else can reach them.

use std::process::{Command, Stdio};

use crate::process::{Outcome, skip};

/// The namespaces are deleted on drop.
pub(crate) struct Machines([String; 2]);

impl Machines {
    /// The address of each machine.
    pub(crate) const HOSTS: [&str; 2] = ["192.0.2.1", "192.0.2.2"];

    /// Returns `None` if this process is not permitted to create network namespaces.
    pub(crate) fn new() -> Option<Self> {
        let id = uuid::Uuid::new_v4().simple();
        let machines = Self([0, 1].map(|it| format!("sierradb-{id}-{it}")));
        let [first, second] = &machines.0;
        if !ip(&format!("netns add {first}")).status().is_ok_and(|it| it.success()) {
            skip("tests that need network namespaces");
            return None;
        }
        let run = |line: String| drop(Outcome::of(&mut ip(&line)).exits(0));
        run(format!("netns add {second}"));
        run(format!("-n {first} link add eth0 type veth peer name eth0 netns {second}"));
        for (name, host) in machines.0.iter().zip(Self::HOSTS) {
            run(format!("-n {name} address add {host}/24 dev eth0"));
            run(format!("-n {name} link set eth0 up"));
            run(format!("-n {name} link set lo up"));
        }
        Some(machines)
    }

    /// Returns a command that runs `command` on a machine, with only the variables that `command` sets.
    pub(crate) fn on(&self, machine: usize, command: &Command) -> Command {
        let mut entered = Command::new("/usr/bin/nsenter");
        entered.arg(format!("--net=/run/netns/{}", self.0[machine]));
        entered.arg(command.get_program()).args(command.get_args()).env_clear();
        entered.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
        entered.current_dir(command.get_current_dir().unwrap());
        entered
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        // This fails only for a namespace that was never created.
        self.0.iter().for_each(|name| drop(ip(&format!("netns delete {name}")).status()));
    }
}

fn ip(line: &str) -> Command {
    let mut ip = Command::new("ip");
    ip.args(line.split(' ')).stderr(Stdio::null());
    ip
}
