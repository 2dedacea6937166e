//! Imitates bugs by sending one request to a server and showing another one to the checkers.

use sierradb_io::sim::run;
use sierradb_server::Server;

use super::*;
use crate::bundle::connection::{Connection, PORT};
use crate::bundle::settings::load_config;
use crate::roles::split_args;

/// Runs requests of the form `shown` or `shown => sent`, and returns the signatures of the violations.
fn violations(script: &str) -> Vec<String> {
    run(1, async |host| {
        host.make_dir(DIR);
        let sizes = "bucket.count = 1\npartition.count = 1\nsegment.size_bytes = 131072";
        let text = format!("dir = '{DIR}'\nnetwork.client_address = '127.0.0.1:{PORT}'\n{sizes}");
        let config = load_config(text).unwrap();
        let (io, mut judge) =
            (host.boot(), ReplayChecker::new(host, &config.database, KeyRule::WholeName));
        let _server = Server::start(io.clone(), config).await.unwrap();
        let (mut connection, mut found) = (Connection::open(&io).await.unwrap(), Vec::new());
        let parse = |line| Command::from_args(&split_args(line)).unwrap();
        for line in ["EWRITE * EVENT s E TAG t EVENT s E"].into_iter().chain(script.split("; ")) {
            let (shown, sent) = line.split_once(" => ").unwrap_or((line, line));
            judge.before_request().await.unwrap();
            let exchange = connection.request(parse(sent), 3).await.unwrap();
            judge.after_reply().unwrap();
            let checked = judge.check(&Exchange { command: parse(shown), ..exchange });
            found.extend(checked.and_then(Result::err).map(|it| it.signature));
        }
        found
    })
}

#[test]
fn a_reply_that_does_not_fit_its_request_is_a_violation() {
    for (script, signature) in [
        ("EWRITE * KEY s CHECK TAG t EVENT s E => EWRITE * EVENT s E", "conditions/ignored"),
        ("EWRITE * EVENT s E => EWRITE * KEY s CHECK TAG t EVENT s E", "conditions/refused"),
        ("EAPPEND s E EXPECTED_VERSION 0 => EAPPEND s E", "conditions/version-ignored"),
        ("EAPPEND s E PAYLOAD a => EAPPEND s E PAYLOAD b", "invention/event"),
        ("ETRIM s BEFORE 1 => ETRIM s BEFORE 2", "trimmed/unrequested"),
        ("ETRIM s BEFORE 2 => ETRIM s BEFORE 1", "trimmed/kept"),
        ("ESCAN s - + => ESCAN s 1 +", "trimmed/count"),
        ("EALL 0 => EALL 0 TAG t", "filter/events"),
        ("EREAD KEY s FROM 0 TAG t => EREAD KEY s FROM 0", "filter/unwanted"),
        ("EGROUP CREATE g FROM 0 => EGROUP CREATE g FROM 1; EGROUP READ g w", "group/out-of-order"),
    ] {
        assert_eq!(violations(script), [signature], "{script}");
    }
}
