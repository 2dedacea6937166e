//! Tests which nodes may enter or create a cluster: the secret, the name, the seeds, and `storage.allow_create`.

use sierradb_protocol::Value;

use super::error_text;
use super::machines::{Machines, config_of};
use crate::kill::rot::crc32c;
use crate::resp::{Fields, items};

const SECRET: &str = "cluster.secret = 'sixteen letters!'\n";
const OPEN: &str = "cluster.secret = 'none'\n";
const NO_CREATE: &str = "storage.allow_create = false\n";
const NOBODY: [usize; 0] = [];

/// The settings for default names, and for given ones.
const STYLES: [fn(usize) -> String; 2] =
    [|_| String::new(), |server| format!("node.name = 'db-{}'\n", server % 3)];

impl Machines {
    /// Starts the servers 0 to 2 as founders, and lets them settle.
    async fn found(&mut self, style: fn(usize) -> String, settings: &str) {
        for server in 0..3 {
            self.start_founder(server, style, settings);
        }
        self.settle().await;
    }

    fn start_founder(&mut self, server: usize, style: fn(usize) -> String, settings: &str) {
        self.start(server, &(self.founder(server, [0, 1, 2]) + &style(server) + settings));
    }

    /// Starts a server that joins through server 0.
    fn join(&mut self, server: usize, settings: &str) {
        let join = "cluster.join = '10.0.0.1:9090'\n";
        self.start(server, &(Self::reachable(server) + join + settings));
    }

    /// Starts server 3 as a new node that has a name and seeds.
    fn join_by_name(&mut self, settings: &str) {
        let own = self.founder(3, [0, 1, 2]).replace("node.index = 0", "node.name = 'db-3'");
        self.start(3, &(own + settings));
    }

    async fn members(&self) -> Vec<Value> {
        items(&self.call(0, "ECLUSTER NODES").await.unwrap())
    }

    fn copy_directory(&self, from: usize, to: usize) {
        for (path, _) in self.disk(from).files() {
            self.disk(to).put_file(&path, &self.disk(from).current_image(&path).unwrap());
        }
    }

    /// Removes the name and the seeds from a stopped server's record, as older releases have left it.
    fn forget_settings(&self, server: usize) {
        let text = String::from_utf8(self.disk(server).current_image("/db/cluster").unwrap());
        let text = text.unwrap();
        let removed = ["cluster_name", "is_cluster_name_set", "seeds", "#"];
        let lines = text.lines().filter(|line| !removed.iter().any(|it| line.starts_with(it)));
        let content = lines.collect::<Vec<_>>().join("\n");
        let checksum = u32::from_le_bytes(crc32c(content.as_bytes()));
        let text = format!("{content}\n# crc32c {checksum:08x}\n");
        self.disk(server).put_file("/db/cluster", text.as_bytes());
    }
}

#[test]
fn three_nodes_on_one_machine_need_neither_seeds_nor_a_secret() {
    Machines::run(&[1, 1, 1], async |machines| {
        for index in 0..3 {
            let address = format!("network.client_address = '0.0.0.0:909{index}'");
            machines.start(index, &format!("node.index = {index}\nnode.count = 3\n{address}"));
        }
        machines.settle().await;
        assert_eq!(machines.serving().await, [0, 1, 2]);
    });
}

#[test]
fn a_directory_with_events_needs_seeds_to_begin_a_cluster() {
    Machines::run(&[1], async |machines| {
        machines.start(0, "");
        machines.settle().await;
        assert_eq!(machines.serving().await, [0]);
        machines.start(0, "node.index = 0\nnode.count = 3");
        machines.settle().await;
        machines.assert_failed(0, "give all nodes the founders as seeds");
    });
}

#[test]
fn founders_may_share_one_seed_and_its_lost_disk_is_replaced() {
    Machines::run(&[1, 2, 3], async |machines| {
        let start = |machines: &mut Machines, server| {
            machines.start(server, &(machines.founder(server, [0, 0, 0]) + SECRET));
        };
        (0..3).for_each(|server| start(machines, server));
        machines.settle().await;
        assert_eq!(machines.serving().await, [0, 1, 2]);
        machines.wipe(0);
        start(machines, 0);
        machines.settle().await;
        assert_eq!(machines.serving().await, [1, 2]);
        machines.call(1, "ECLUSTER REPLACE 0").await;
        machines.settle().await;
        assert_eq!(machines.serving().await, [0, 1, 2]);
    });
}

#[test]
fn default_names_identify_nodes_whose_numbers_differ_from_their_indexes() {
    Machines::run(&[1, 2, 3, 4], async |machines| {
        machines.start(2, "network.client_address = '0.0.0.0:9092'");
        machines.settle().await;
        assert_eq!(machines.serving().await, [2]);
        machines.found(STYLES[0], SECRET).await;
        let fourth = machines.founder(3, [0, 1, 2]).replace("node.index = 0", "node.index = 7");
        machines.start(3, &(fourth + SECRET));
        machines.settle().await;

        machines.wipe(2);
        machines.found(STYLES[0], &format!("{SECRET}cluster.auto_replace = true")).await;
        assert_eq!(machines.serving().await, [0, 1, 2, 3]);
        let names = Vec::from_iter(machines.members().await.iter().map(|it| it.string("name")));
        assert!(names.len() == 4 && names[0] == "node-2" && names[3] == "node-7", "{names:?}");

        // The disk of another node is mounted.
        machines
            .start(0, &(machines.founder(0, [0, 1, 2]).replace("index = 0", "index = 1") + SECRET));
        machines.settle().await;
        machines.assert_failed(0, "the name node-1 belongs to node");
    });
}

#[test]
fn founders_on_several_machines_need_a_secret_or_none() {
    for style in STYLES {
        for chosen in [SECRET, OPEN] {
            Machines::run(&[1, 1, 2], async |machines| {
                machines.found(style, "").await;
                assert_eq!(machines.serving().await, NOBODY);
                // The choice of the stranger does not count.
                machines.start_founder(2, style, OPEN);
                machines.settle().await;
                assert_eq!(machines.serving().await, NOBODY);
                machines.found(style, chosen).await;
                assert_eq!(machines.serving().await, [0, 1, 2]);
            });
        }
    }
}

#[test]
fn a_cluster_on_one_machine_admits_new_nodes_only_from_there() {
    Machines::run(&[1, 1, 1, 2, 1], async |machines| {
        machines.found(STYLES[1], "").await;
        for settings in ["", OPEN] {
            machines.join(3, settings);
            machines.settle().await;
            machines.assert_failed(3, "Give all nodes the same cluster.secret");
            machines.join_by_name(settings);
            machines.settle().await;
            assert_eq!(machines.members().await.len(), 3);
        }
        machines.join(4, "");
        machines.settle().await;
        assert_eq!(machines.serving().await, [0, 1, 2, 4]);
    });
}

#[test]
fn a_cluster_without_a_secret_keeps_its_members_and_admits_no_new_directory() {
    for style in STYLES {
        Machines::run(&[1, 2, 3, 1], async |machines| {
            machines.found(style, OPEN).await;
            for server in 0..3 {
                machines.start_founder(server, style, "");
                machines.settle().await;
                assert_eq!(machines.serving().await, [0, 1, 2]);
            }
            // Two of the members would refuse this node.
            machines.join(3, "");
            machines.settle().await;
            machines.assert_failed(3, "Give all nodes the same cluster.secret");

            machines.wipe(2);
            machines.start_founder(2, style, OPEN);
            machines.settle().await;
            assert_eq!(machines.members().await[2].string("status"), "down");
            let refused = error_text(&machines.call(0, "ECLUSTER REPLACE 2").await.unwrap());
            assert!(refused.contains("cluster.secret"), "{refused}");

            machines.found(style, SECRET).await;
            machines.call(0, "ECLUSTER REPLACE 2").await;
            machines.settle().await;
            assert_eq!(machines.serving().await, [0, 1, 2]);
        });
    }
}

#[test]
fn a_cluster_admits_no_stranger_while_it_gets_its_first_secret() {
    Machines::run(&[1, 2, 3, 4], async |machines| {
        machines.found(STYLES[1], OPEN).await;
        machines.found(STYLES[1], "").await;
        for server in 0..3 {
            let settings = format!("{SECRET}cluster.previous_secret = 'none'");
            machines.start_founder(server, STYLES[1], &settings);
            machines.settle().await;
            assert_eq!(machines.serving().await, [0, 1, 2]);
        }
        machines.join_by_name(OPEN);
        machines.settle().await;
        assert_eq!(machines.members().await.len(), 3);
        machines.join_by_name(SECRET);
        machines.settle().await;
        assert_eq!(machines.serving().await, [0, 1, 2, 3]);
    });
}

#[test]
fn a_refused_first_node_that_has_lost_its_disk_creates_no_second_database() {
    Machines::run(&[1, 2, 3], async |machines| {
        let first = Machines::reachable(0) + "cluster.allow_join = true\n";
        for settings in [OPEN, ""] {
            machines.start(0, &(first.clone() + settings));
            (1..3).for_each(|server| machines.join(server, settings));
            machines.settle().await;
        }
        machines.wipe(0);
        machines.start(0, &first);
        machines.settle().await;
        assert_eq!(machines.serving().await, [1, 2]);
    });
}

#[test]
fn a_new_node_does_not_log_in_on_its_own_machine_in_place_of_a_members() {
    Machines::run(&[1, 2, 3, 4], async |machines| {
        for server in 0..3 {
            let own = machines.founder(server, [0, 1, 2]).replace("0.0.0.0:", "127.0.0.1:");
            machines.start(server, &(own + &STYLES[1](server) + SECRET));
        }
        machines.settle().await;
        machines.join_by_name(SECRET);
        machines.settle().await;
        assert_eq!(machines.loopback_dials(), 0);
        assert_eq!(machines.serving().await, [0, 1, 2]);
    });
}

#[test]
fn copies_of_founders_do_not_start_under_another_name() {
    for (name, is_recorded) in [("", true), ("", false), ("orders", true), ("orders", false)] {
        Machines::run(&[1, 2, 3, 4], async |machines| {
            let setting = format!("cluster.name = '{name}'\n");
            let settings = format!("{SECRET}{}", if name.is_empty() { "" } else { &setting });
            machines.found(STYLES[1], &settings).await;
            machines.kill(0);
            if !is_recorded {
                machines.forget_settings(0);
            }
            machines.copy_directory(0, 3);
            let copy = machines.founder(3, [3, 3, 3]) + &STYLES[1](3) + SECRET;
            machines.start(3, &(copy + "cluster.name = 'staging'"));
            machines.settle().await;
            machines.assert_failed(3, "--new-quorum` on one of them");
            machines.start_founder(0, STYLES[1], &settings);
            machines.settle().await;
            assert_eq!(machines.serving().await, [0, 1, 2]);
        });
    }
}

#[test]
fn a_member_keeps_the_name_that_it_was_given_but_needs_none_that_it_has_adopted() {
    Machines::run(&[1, 2, 3, 4], async |machines| {
        let settings = format!("{SECRET}cluster.name = 'orders'");
        machines.found(STYLES[1], &settings).await;
        for _ in 0..2 {
            machines.join_by_name(SECRET);
            machines.start_founder(0, STYLES[1], SECRET);
            machines.settle().await;
            machines.assert_failed(0, "cluster.name is not set");
            machines.assert_failed(0, "is named \"orders\"");
            assert_eq!(machines.serving().await, [1, 2, 3]);
        }
        // Older releases have allowed the removal.
        machines.kill(0);
        machines.forget_settings(0);
        machines.start_founder(0, STYLES[1], SECRET);
        machines.settle().await;
        assert_eq!(machines.serving().await, [0, 1, 2, 3]);
    });
}

#[test]
fn copies_with_their_own_seeds_never_reach_the_original_cluster() {
    for is_recorded in [true, false] {
        Machines::run(&[1, 2, 3, 4, 5, 6], async |machines| {
            machines.found(STYLES[1], SECRET).await;
            for server in 0..2 {
                machines.copy_directory(server, server + 3);
                if !is_recorded {
                    machines.forget_settings(server + 3);
                }
            }
            machines.call(0, "EAPPEND late Placed").await;
            (0..2).for_each(|server| machines.kill(server));
            // At the second start, the seeds are not new any more.
            for _ in 0..2 {
                for server in 3..5 {
                    let own = machines.founder(server, [3, 4, 5]);
                    machines.start(server, &(own + &STYLES[1](server) + SECRET));
                }
                machines.settle().await;
                // The copies cannot be told from a cluster that has moved, which must work.
                assert_eq!(machines.serving().await, [3, 4]);
            }
            (0..2).for_each(|server| machines.start_founder(server, STYLES[1], SECRET));
            machines.settle().await;
            assert_eq!(machines.serving().await, [0, 1, 2, 3, 4]);
            assert_eq!(machines.call(2, "ESVER late").await, Some(Value::Integer(0)));
        });
    }
}

#[test]
fn a_member_with_new_seeds_is_found_at_its_old_address() {
    Machines::run(&[1, 2, 3, 4], async |machines| {
        machines.found(STYLES[1], SECRET).await;
        machines.start(0, &(machines.founder(0, [3, 3, 3]) + &STYLES[1](0) + SECRET));
        machines.settle().await;
        assert_eq!(machines.serving().await, [0, 1, 2]);
    });
}

#[test]
fn a_moved_member_dials_its_recorded_addresses_unless_all_seeds_are_new() {
    // The node at the seed is down. The last of these seeds was the member's own address.
    let known = ["'/ip4/10.0.0.2/tcp/9191'", "'/dns4/10.0.0.2/tcp/9191'"].map(|it| (it, false));
    for (seed, is_recorded) in known.into_iter().chain([("", true), ("'10.0.0.1:9190'", true)]) {
        Machines::run(&[1, 2, 3, 4], async |machines| {
            machines.found(STYLES[1], SECRET).await;
            (0..2).for_each(|server| machines.kill(server));
            if !is_recorded {
                machines.forget_settings(0);
            }
            machines.copy_directory(0, 3);
            let own = Machines::reachable(3) + &STYLES[1](3) + SECRET;
            machines.start(3, &format!("{own}cluster.seeds = [{seed}]"));
            machines.settle().await;
            assert_eq!(machines.serving().await, [2, 3], "{seed}");
        });
    }
}

#[test]
fn copies_of_a_grown_cluster_without_recorded_names_do_not_start_under_another_name() {
    Machines::run(&[1, 2, 3, 4, 5], async |machines| {
        let first = |server| Machines::reachable(server) + SECRET + "cluster.allow_join = true\n";
        machines.start(0, &first(0));
        (1..3).for_each(|server| machines.join(server, SECRET));
        machines.settle().await;
        for server in 0..2 {
            machines.kill(server);
            machines.forget_settings(server);
            machines.copy_directory(server, server + 3);
        }
        // The third member tells the copy of the first node its name.
        machines.start(3, &(first(3) + "cluster.name = 'staging'"));
        machines.settle().await;
        machines.assert_failed(3, "is named \"sierradb\"");
        // A node that has joined knows it even if no member answers.
        machines.kill(2);
        machines.join(4, &format!("{SECRET}cluster.name = 'staging'"));
        machines.settle().await;
        machines.assert_failed(4, "is named \"sierradb\"");

        let settings = format!("{SECRET}cluster.name = 'sierradb'");
        machines.start(0, &(first(0) + "cluster.name = 'sierradb'"));
        (1..3).for_each(|server| machines.join(server, &settings));
        machines.settle().await;
        assert_eq!(machines.serving().await, [0, 1, 2]);
    });
}

#[test]
fn a_server_that_may_not_create_a_database_starts_only_with_one() {
    for mode in ["", "network.cluster_address = '/ip4/0.0.0.0/tcp/9190'\ncluster.allow_join = true"]
    {
        Machines::run(&[1], async |machines| {
            machines.start(0, &format!("{NO_CREATE}{mode}"));
            machines.settle().await;
            machines.assert_failed(0, "NO_DATABASE");
            assert_eq!(machines.disk(0).files(), []);
            for settings in ["", NO_CREATE] {
                machines.start(0, &format!("{settings}{mode}"));
                machines.settle().await;
                assert_eq!(machines.serving().await, [0]);
            }
        });
    }
}

#[test]
fn founders_that_may_not_create_a_database_replace_one_disk_but_not_all() {
    for style in STYLES {
        Machines::run(&[1, 1, 1], async |machines| {
            machines.found(style, "").await;
            machines.wipe(2);
            machines.found(style, NO_CREATE).await;
            machines.call(0, "ECLUSTER REPLACE 2").await;
            machines.settle().await;
            assert_eq!(machines.serving().await, [0, 1, 2]);

            (0..3).for_each(|server| machines.wipe(server));
            // The second start finds whatever the first one has written.
            for _ in 0..2 {
                machines.found(style, NO_CREATE).await;
                assert_eq!(machines.serving().await, NOBODY);
            }
            (0..2).for_each(|server| machines.start_founder(server, style, ""));
            machines.settle().await;
            assert_eq!(machines.serving().await, NOBODY);
            machines.start_founder(2, style, "");
            machines.settle().await;
            assert_eq!(machines.serving().await, [0, 1, 2]);
        });
    }
}

#[test]
fn existing_databases_without_events_may_found_a_cluster() {
    Machines::run(&[1, 1, 1], async |machines| {
        (0..3).for_each(|server| machines.start(server, "network.client_address = '127.0.0.1:0'"));
        machines.settle().await;
        machines.found(STYLES[1], NO_CREATE).await;
        assert_eq!(machines.serving().await, [0, 1, 2]);
    });
}

#[test]
fn default_addresses_follow_the_machines_of_the_cluster() {
    let (near, far) =
        ("cluster.seeds = ['/dns4/localhost/tcp/1']", "cluster.seeds = ['/dns4/a/tcp/1']");
    let cases = [
        (String::new(), "127.0.0.1:9090", "127.0.0.1:0"),
        (format!("{near}\nauth.password = 'pw'"), "127.0.0.1:9090", "127.0.0.1:0"),
        ("network.client_address = '[::1]:1'".to_owned(), "[::1]:1", "127.0.0.1:0"),
        ("network.client_address = '0.0.0.0:1'".to_owned(), "0.0.0.0:1", "0.0.0.0:0"),
        (
            "network.cluster_address = '/ip4/0.0.0.0/tcp/1'".to_owned(),
            "127.0.0.1:9090",
            "0.0.0.0:1",
        ),
        ("network.mdns = true".to_owned(), "127.0.0.1:9090", "0.0.0.0:0"),
        (far.to_owned(), "127.0.0.1:9090", "0.0.0.0:0"),
        (format!("{far}\nauth.password = 'pw'"), "0.0.0.0:9090", "0.0.0.0:0"),
    ];
    for (settings, client, cluster) in cases {
        let config = config_of(&format!("node.count = 3\nnode.index = 0\n{settings}"));
        let listen = config.cluster.unwrap().listen.to_string();
        assert_eq!((&*config.network.client_address, &*listen), (client, cluster), "{settings}");
    }
}
