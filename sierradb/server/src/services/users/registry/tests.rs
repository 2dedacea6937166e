use std::path::Path;

use sierradb_io::sim::run;

use super::*;
use crate::base::config::{self, ConfigFile, MachineInfo};

/// An ACL password rule with the SHA-256 of `foobar`. `OTHER` is a rule with a different hash.
const FOOBAR: &str = "#c3ab8ff13720e8ad9047dd39466b3c8974e592c2fa383d4a3960714caef0c4f2";
const OTHER: &str = "#03ab8ff13720e8ad9047dd39466b3c8974e592c2fa383d4a3960714caef0c4f2";

/// Loads the users as a server does at startup, with the data directory `dir` and the TOML text `settings`.
async fn start(io: &Io, dir: &str, settings: &str) -> Result<Arc<Users>, UsersError> {
    let text = format!("dir = '{dir}'\n{settings}");
    let file = Some(ConfigFile { name: "test.toml".to_owned(), text });
    let loaded = config::load(&config::Sources { file, ..config::Sources::default() }).unwrap();
    let machine = MachineInfo { cores: 2, process_id: 1, ..MachineInfo::default() };
    let users = Users::load(io, &config::check(loaded, &machine).unwrap()).await?;
    io.disk().create_dir(Path::new(dir)).await.unwrap_or_default();
    users.update_login_marker().await;
    Ok(Arc::new(users))
}

fn admits(users: &Users, name: &'static str, password: &'static str) -> bool {
    users.log_in(&Auth { user: Some(name.into()), password: password.into() }).is_ok()
}

#[test]
fn the_default_user_has_the_same_digest_as_in_release_0_7_0() {
    run(0, |host| async move {
        assert_eq!(start(&host.boot(), "/a", "").await.unwrap().digest(), 4_876_369_399_229_715);
    });
}

#[test]
fn users_digest_depends_on_permissions_but_not_on_password_values_or_rule_order() {
    run(0, |host| async move {
        let io = host.boot();
        let digest = async |rules: String| {
            start(&io, "/a", &format!("auth.users = 'user ann {rules}'")).await.unwrap().digest()
        };
        let first = digest(format!("on {FOOBAR} ~a ~b +escan +eget")).await;
        assert_eq!(first, digest(format!("+eget ~b ~a {OTHER} +escan on")).await);
        for more in
            ["off", OTHER, "%R~c", "-eget", "+egroup|skip", "+ebackup|done", "+ebackup|forget"]
        {
            assert_ne!(first, digest(format!("on {FOOBAR} ~a ~b +escan +eget {more}")).await);
        }
        assert_ne!(digest("+@all".into()).await, digest("+@all -ebackup|done".into()).await);
        assert_eq!(digest("+@all".into()).await, digest("+@all +ebackup|done".into()).await);
    });
}

#[test]
fn new_node_keeps_users_copied_from_a_peer_until_its_settings_override_them() {
    run(0, |host| async move {
        let io = host.boot();
        let settings = format!("auth.users = \"user default off\\nuser ann on {FOOBAR} +@all\"");
        let old = start(&io, "/a", &settings).await.unwrap();
        start(&io, "/b", "").await.unwrap().adopt_required_login(old.export()).await.unwrap();
        let new = start(&io, "/b", "").await.unwrap();
        assert!(new.anonymous_user().is_none() && admits(&new, "ann", "foobar"));
        assert_eq!(new.digest(), old.digest());
        let new = start(&io, "/b", "auth.users = 'user ann off'").await.unwrap();
        assert!(new.anonymous_user().is_none() && !admits(&new, "ann", "foobar"));
    });
}

#[test]
fn node_that_copied_a_login_requirement_accepts_a_password_configured_afterwards() {
    run(0, |host| async move {
        let io = host.boot();
        let exported = start(&io, "/a", "auth.password = 'hush'").await.unwrap().export();
        assert_eq!(exported, "user default on ~* +@all\n");
        for (dir, lines) in [("/b", exported), ("/c", String::new())] {
            let new = start(&io, dir, "").await.unwrap();
            Arc::clone(&new).adopt_required_login(lines).await.unwrap();
            assert!(new.anonymous_user().is_none() && !admits(&new, "default", "hush"));
            let new = start(&io, dir, "auth.password = 'hush'").await.unwrap();
            assert!(admits(&new, "default", "hush"));
        }
        let open = start(&io, "/d", "auth.users = 'user default on nopass'").await.unwrap();
        let error = open.adopt_required_login(String::new()).await.unwrap_err();
        assert!(error.to_string().starts_with("auth.users lets"), "{error}");
    });
}

#[test]
fn startup_fails_if_removing_auth_users_would_allow_anonymous_access() {
    run(0, |host| async move {
        let io = host.boot();
        let users = start(&io, "/a", "auth.users = 'user default off'").await.unwrap();
        assert_eq!(
            users.change_local(AclChange::Reload, |_, _| ()).await.unwrap(),
            0,
            "it needs no file"
        );
        assert!(matches!(start(&io, "/a", "").await, Err(UsersError::Vanished { .. })));
        assert!(start(&io, "/a", "auth.password = 'hush'").await.is_ok());
    });
}

#[test]
fn default_user_with_a_configured_password_can_be_reset_only_if_left_disabled() {
    run(0, |host| async move {
        let io = host.boot();
        let users = start(&io, "/a", "auth.password = 'hush'").await.unwrap();
        let set = |rules: Vec<&'static str>| {
            let rules = rules.into_iter().map(bytes::Bytes::from).collect();
            let edit = FileEdit::Set { name: "default".into(), rules };
            Arc::clone(&users).change_local(AclChange::Write(edit), |_, _| ())
        };
        let error = set(vec!["reset", "on"]).await.unwrap_err();
        assert!(error.to_string().starts_with("reset cannot remove the password"), "{error}");
        assert!(admits(&users, "default", "hush"));
        set(vec!["reset"]).await.unwrap();
        assert!(users.anonymous_user().is_none() && !admits(&users, "default", "hush"));
    });
}
