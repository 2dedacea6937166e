//! Tests that a new cluster enables its feature flags at creation, so that a feature's first use works with only a
//! quorum of nodes up.

use crate::kill::fleet::{Unit, grown};
use crate::kill::ordered::call;
use crate::kill::raw::Reply;
use crate::process::{READY, eventually};

/// Stops the last node, and then uses each feature for the first time.
fn assert_features_work_without_a_node([first, second, mut third]: [Unit; 3]) {
    third.kill();
    let serve = |unit: &Unit, request: &str| {
        let reply = eventually(request, || match unit.ask(&[], request)? {
            Reply::Error(error)
                if error.starts_with("CLUSTERDOWN") || error.starts_with("TIMEOUT") =>
            {
                None
            }
            reply => Some(reply),
        });
        assert!(reply.is_ok(), "{request}: {reply:?}");
    };
    call(&first, "EWRITE w EVENT s E PAYLOAD p EVENT s E");
    serve(&first, "EGROUP CREATE g FROM 0");
    serve(&second, "EGROUP UPDATE g PAUSED yes");
    serve(&second, "EALL 0 ORDERED");
    serve(&second, "EERASE STREAM s");
    serve(&first, "ETRIM s BEFORE 1 FORCE");
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn a_cluster_grown_from_a_new_node_starts_with_feature_flags_enabled() {
    assert_features_work_without_a_node(grown(&[]));
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn founding_nodes_enable_feature_flags_even_without_shared_users() {
    let folder = tempfile::tempdir().unwrap();
    let users = folder.path().join("users.acl");
    std::fs::write(&users, "user default on nopass ~* +@all\n").unwrap();
    let mut units = [(); 3].map(|()| Unit::new(&[], &[]));
    let seeds = format!("{:?}", units.each_ref().map(Unit::multiaddr));
    for (index, unit) in units.iter_mut().enumerate() {
        let config = folder.path().join(format!("{index}.toml"));
        let settings = format!(
            "node.count = 3\nnode.index = {index}\ncluster.seeds = {seeds}\nauth.users_file = {users:?}"
        );
        std::fs::write(&config, settings).unwrap();
        unit.flags.extend(["--config".to_owned(), config.display().to_string()]);
        unit.start();
    }
    units.iter().for_each(|unit| unit.logs(READY));
    assert_features_work_without_a_node(units);
}
