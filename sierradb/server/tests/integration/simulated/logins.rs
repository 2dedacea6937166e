//! Tests what clients on other machines may do without a login, and that a database which needs one is never opened.

use sierradb_protocol::Value;

use super::machines::Machines;
use super::{SimClient, error_text};
use crate::resp::text;

const OPEN: &str = "network.client_address = '0.0.0.0:9090'\n";
const PASSWORD: &str = "auth.password = 'pw'\n";
const SECRET: &str = "cluster.secret = 'sixteen letters!'\n";
const NEEDS_LOGIN: &str = "NOPERM the '";
const LOCAL_ONLY: &str = "NOPERM this database needs a login";

const ADMIN_REQUESTS: [&str; 10] = [
    "EERASE STREAM orders",
    "etrim orders BEFORE 1",
    "ERETAIN LIST",
    "CONFIG SET trim.grace_ms 0",
    "acl setuser eve on nopass ~* +@all",
    "ACL SETUSER default nopass",
    "EBACKUP MOMENT",
    "CLIENT KILL ID 1",
    "EGROUP RESUME mail",
    "ECLUSTER STATUS",
];

async fn assert_refused(client: &mut SimClient, line: &str, start: &str) {
    let error = error_text(&client.call(line).await);
    assert!(error.starts_with(start), "{line}: {error}");
}

async fn assert_no_admin(client: &mut SimClient) {
    for line in ADMIN_REQUESTS {
        assert_refused(client, line, NEEDS_LOGIN).await;
    }
}

impl Machines {
    async fn run_single(&mut self, settings: &str) {
        self.start(0, &format!("{OPEN}{settings}"));
        self.settle().await;
    }

    async fn local_ok(&self, server: usize, line: &str) {
        let reply = self.call(server, line).await;
        assert!(!matches!(reply, None | Some(Value::Error { .. })), "{line}: {reply:?}");
    }

    fn start_member(&mut self, server: usize, password: &str) {
        let settings = self.founder(server, [0, 1, 2]).replace(PASSWORD, password);
        self.start(server, &(settings + SECRET));
    }
}

#[test]
fn other_machines_can_append_and_read_but_not_administer_a_server_without_a_password() {
    Machines::run(&[1, 2], async |machines| {
        machines.run_single("").await;
        let mut client = machines.connect(1, 0).await;
        for line in ["EAPPEND orders Placed", "ESCAN orders - +", "INFO", "EGROUP LIST"] {
            client.succeed(line).await;
        }
        for line in ["PING", "AUTH default any", "HELLO 3 AUTH default any", "RESET"] {
            client.succeed(line).await;
            assert_no_admin(&mut client).await;
        }
        client.succeed("MULTI").await;
        assert_refused(&mut client, "ACL SETUSER eve", NEEDS_LOGIN).await;
        assert_refused(&mut client, "EXEC", "EXECABORT").await;
        let verdict = client.succeed("ACL DRYRUN default EBACKUP MOMENT").await;
        assert!(text(&verdict).contains("needs a login"), "{verdict:?}");
        machines.connect(1, 0).await.succeed("ESUB orders").await;
        machines.connect(0, 0).await.succeed("EBACKUP MOMENT").await; // through the machine's own address

        machines.local_ok(0, "ACL SETUSER admin on >secret ~* +@all").await;
        client.succeed("AUTH admin secret").await;
        client.succeed("ACL LIST").await;
        client.succeed("AUTH default any").await;
        assert_no_admin(&mut client).await;
    });
}

#[test]
fn only_a_rule_that_is_meant_to_opens_administration_to_other_machines() {
    Machines::run(&[1, 2], async |machines| {
        machines.run_single("").await;
        let mut client = machines.connect(1, 0).await;
        for rules in ["on", "-eerasure", "off", "on >pw"] {
            machines.local_ok(0, &format!("ACL SETUSER default {rules}")).await;
            assert_no_admin(&mut client).await;
            if rules == "off" {
                // Only a connection that is still logged in could enable the user again.
                machines.kill(0);
                machines
                    .disk(0)
                    .put_file("/db/users.acl", b"user default on nopass ~* +@all -eerasure");
                machines.run_single("").await;
                client = machines.connect(1, 0).await;
            }
        }
        machines.local_ok(0, "ACL SETUSER default nopass +ebackup").await;
        client.succeed("EBACKUP MOMENT").await;
        assert_refused(&mut client, "ACL LIST", NEEDS_LOGIN).await;
        machines.local_ok(0, "ACL SETUSER default nopass +@admin").await;
        client.succeed("ACL LIST").await;
    });
}

#[test]
fn undoing_a_restriction_or_opening_one_command_opens_no_other_administration() {
    Machines::run(&[1, 2], async |machines| {
        // Release 0.8.0 stores this line for `ACL SETUSER default on`.
        machines.disk(0).make_dir("/db");
        machines.disk(0).put_file("/db/users.acl", b"user default on nopass ~* +@all");
        machines.run_single("").await;
        let mut client = machines.connect(1, 0).await;
        assert_no_admin(&mut client).await;
        for requests in [["-eerase", "+eerase"], ["on", "-@admin +@admin"], ["on", "nopass +@slow"]]
        {
            for rules in requests {
                machines.local_ok(0, &format!("ACL SETUSER default {rules}")).await;
            }
            assert_no_admin(&mut client).await;
        }
        machines.local_ok(0, "ACL SETUSER default nopass +ebackup").await;
        client.succeed("EBACKUP MOMENT").await;
        assert_refused(&mut client, "EERASE STREAM orders", NEEDS_LOGIN).await;
        machines.local_ok(0, "ACL SETUSER default on nopass ~* +@all").await;
        client.succeed("ACL SETUSER app off").await;
    });
}

#[test]
fn a_node_without_a_password_joins_from_another_machine_by_the_secret() {
    Machines::run(&[1, 2, 3, 4], async |machines| {
        (0..3).for_each(|server| machines.start_member(server, ""));
        machines.settle().await;
        let own = Machines::reachable(3).replace(PASSWORD, "cluster.join = '10.0.0.1:9090'\n");
        machines.start(3, &(own.clone() + "cluster.secret = 'sixteen others!!'"));
        machines.settle().await;
        machines.assert_failed(3, "cluster.secret");
        machines.start(3, &(own + SECRET));
        machines.settle().await;
        assert_eq!(machines.serving().await, [0, 1, 2, 3]);
    });
}

#[test]
fn the_join_token_of_no_secret_counts_only_in_a_cluster_that_admits_everyone() {
    const LOGIN: &str =
        "AUTH default 4b792e42e26435338a875c7f394739362fa11a49099add925e87a4c5c09b73c7";
    for (secret, is_open) in [("", false), ("cluster.secret = 'none'\n", true)] {
        Machines::run(&[1, 1, 1, 2], async |machines| {
            for server in 0..3 {
                machines
                    .start(server, &machines.founder(server, [0, 1, 2]).replace(PASSWORD, secret));
            }
            machines.settle().await;
            let mut client = machines.connect(3, 0).await;
            client.succeed(LOGIN).await;
            match is_open {
                true => drop(client.succeed("ECLUSTER STATUS").await),
                false => assert_refused(&mut client, "ECLUSTER REPLACE 2", NEEDS_LOGIN).await,
            }
        });
    }
}

#[test]
fn a_server_that_has_had_a_password_starts_only_with_one_or_with_a_line_for_default() {
    Machines::run(&[1, 2], async |machines| {
        machines.run_single(PASSWORD).await;
        machines.local_ok(0, "EAPPEND orders Placed").await;
        machines.settle().await;
        for settings in ["", "auth.users = 'user ann on >a'"] {
            machines.run_single(settings).await;
            machines.assert_failed(0, "this database needs a login");
        }

        // The log has the record too.
        machines.disk(0).remove_file("/db/users.login");
        machines.run_single("").await;
        let mut client = machines.connect(1, 0).await;
        for line in ["ESCAN orders - +", "HELLO 3", "AUTH default any", "HELLO 3 AUTH default any"]
        {
            assert_refused(&mut client, line, LOCAL_ONLY).await;
        }
        client.succeed("RESET").await;
        assert_refused(&mut client, "PING", LOCAL_ONLY).await;
        machines.local_ok(0, "ESCAN orders - +").await;
        let mut local = machines.connect(0, 0).await;
        assert!(error_text(&local.call("ACL SETUSER default -eerase").await).contains("or nopass"));

        for settings in [PASSWORD, "auth.users = 'user default on nopass ~* +@all'", ""] {
            machines.run_single(settings).await;
            let mut client = machines.connect(1, 0).await;
            client.succeed("HELLO 3 AUTH default pw").await;
            assert_eq!(client.count_events("orders").await, 1, "{settings}");
        }
    });
}

#[test]
fn a_member_without_the_password_of_the_others_serves_no_other_machine() {
    Machines::run(&[1, 2, 3], async |machines| {
        (0..3).for_each(|server| machines.start_member(server, ""));
        machines.settle().await;
        machines.connect(0, 2).await.succeed("EAPPEND orders Placed").await;
        machines.start_member(0, PASSWORD);
        machines.settle().await;
        assert_refused(&mut machines.connect(0, 2).await, "ESCAN orders - +", LOCAL_ONLY).await;

        // The log tells it while the node with the password is down.
        machines.kill(0);
        machines.start_member(2, "");
        machines.settle().await;
        assert_refused(&mut machines.connect(0, 2).await, "ESCAN orders - +", LOCAL_ONLY).await;
        machines.start_member(0, "");
        machines.settle().await;
        machines.assert_failed(0, "this database needs a login");
    });
}

#[test]
fn a_line_from_before_the_password_does_not_open_a_server_that_has_lost_it() {
    for rules in ["nopass +@admin", "-eerase -etrim"] {
        Machines::run(&[1, 2], async |machines| {
            machines.run_single("").await;
            machines.local_ok(0, "EAPPEND orders Placed").await;
            machines.local_ok(0, &format!("ACL SETUSER default {rules}")).await;
            // The second round shows that opening it does not outlast the next password.
            for has_marker in [true, false] {
                machines.run_single(PASSWORD).await;
                machines.run_single("").await;
                machines.assert_failed(0, "delete /db/users.login");

                machines.disk(0).remove_file("/db/users.login");
                if !has_marker {
                    machines.disk(0).remove_file("/db/users.overridden");
                }
                machines.run_single("").await;
                machines.local_ok(0, "ACL SETUSER default -eretain").await;
                assert_refused(&mut machines.connect(1, 0).await, "ESVER orders", LOCAL_ONLY).await;

                machines.local_ok(0, "ACL SETUSER default nopass").await;
                machines.connect(1, 0).await.succeed("ESVER orders").await;
                machines.run_single("").await;
                machines.connect(1, 0).await.succeed("ESVER orders").await;
            }
        });
    }
}

#[test]
fn a_shared_line_from_before_the_password_of_one_member_opens_no_other() {
    Machines::run(&[1, 2, 3], async |machines| {
        (0..3).for_each(|server| machines.start_member(server, ""));
        machines.settle().await;
        machines.local_ok(0, "ACL SETUSER default nopass +@admin").await;
        machines.start_member(0, PASSWORD);
        machines.settle().await;
        assert_refused(&mut machines.connect(0, 2).await, "ACL LIST", LOCAL_ONLY).await;

        machines.kill(0);
        machines.disk(0).remove_file("/db/users.login");
        machines.start_member(0, "");
        machines.settle().await;
        assert_refused(&mut machines.connect(1, 0).await, "ACL LIST", LOCAL_ONLY).await;
        machines.local_ok(1, "ACL SETUSER default nopass").await;
        machines.settle().await;
        for server in 0..3 {
            machines.connect((server + 1) % 3, server).await.succeed("ACL LIST").await;
        }
    });
}
