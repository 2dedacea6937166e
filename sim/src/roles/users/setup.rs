//! Chooses a simulation's authentication settings and initial users at random.

use sierradb_io::Prng;

use super::pick;
use super::rules::{self, USERS};
use crate::disks::DIR;
use crate::oracle::acl::passwords::{JOINING, PASSWORDS, TRUSTED};
use crate::spec::Settings;

/// The user with full permissions that the ordinary workload clients log in as, unless they use `default`.
pub(super) const ROOT: &str = "root";

/// The user that a node logs in as to join the cluster.
pub(super) const JOINER: &str = "joiner";

/// A user with restricted permissions that is defined in the `auth.users` setting.
pub(super) const VIEWER: &str = "viewer";

/// ACL rules that give the `default` user a few read permissions without a login.
pub(super) const LIMITED_DEFAULT: &str = "reset on nopass %R~k0-* +ping +esver +escan +acl|whoami";

#[derive(Clone, Copy, PartialEq, Eq)]
enum AuthMode {
    /// Nobody needs a login.
    Open,
    /// `auth.password` is set.
    Password,
    /// The `users.acl` file in the data directory restricts the `default` user, so a joining node must copy the users
    /// from the cluster.
    DataFile,
    /// The `auth.users` setting restricts the `default` user.
    Fixed,
    /// The file named by the `auth.users_file` setting restricts the `default` user.
    NamedFile,
    /// The administrator restricts `default` during the run.
    Later,
}

const MODES: [AuthMode; 9] = [
    AuthMode::Open,
    AuthMode::Password,
    AuthMode::DataFile,
    AuthMode::DataFile,
    AuthMode::DataFile,
    AuthMode::Fixed,
    AuthMode::NamedFile,
    AuthMode::Later,
    AuthMode::Later,
];

/// Adds random authentication settings and a users file to `settings`. Returns whether the administrator must restrict
/// the `default` user during the run.
pub(super) fn generate(rng: &mut Prng, settings: &mut Settings) -> bool {
    let mode = pick(rng, &MODES);
    let trusted = format!(
        "user {ROOT} on #{} ~* +@all\nuser {JOINER} on #{} +ecluster\n",
        TRUSTED.1, JOINING.1
    );
    let with_password = format!("on #{} ~* +@all", pick(rng, &PASSWORDS).hash);
    let default = pick(rng, &["off", "off", &with_password, LIMITED_DEFAULT]);
    let closed = format!("{trusted}user default {default}\n");
    let (mut fixed, mut file) = match mode {
        AuthMode::Open | AuthMode::Password => (String::new(), String::new()),
        AuthMode::DataFile | AuthMode::NamedFile => (String::new(), closed),
        AuthMode::Fixed => (closed, String::new()),
        AuthMode::Later => (trusted, "user default on nopass ~* +@all\n".to_owned()),
    };
    if rng.chance(1, 2) {
        fixed += &format!("user {VIEWER} {}\n", rules::random_definition(rng).join(" "));
    }
    let has_users = rng.chance(4, 5);
    for name in USERS.iter().filter(|_| has_users) {
        file += &format!("user {name} {}\n", rules::random_definition(rng).join(" "));
    }
    let mut set =
        |key: &str, text: &str| settings.extra.insert(key.to_owned(), format!("'''{text}'''"));
    if !fixed.is_empty() {
        set("auth.users", &fixed);
    }
    let dir = if mode == AuthMode::NamedFile { "/etc/sierradb" } else { DIR };
    let path = format!("{dir}/users.acl");
    if mode == AuthMode::NamedFile {
        set("auth.users_file", &path);
    }
    let login = match mode {
        AuthMode::Open => None,
        AuthMode::Password => {
            set("auth.password", TRUSTED.0);
            Some("default".to_owned())
        }
        _ => {
            set("cluster.join_user", JOINER);
            set("cluster.join_password", JOINING.0);
            Some(ROOT.to_owned())
        }
    };
    settings.login = login.map(|user| (user, TRUSTED.0.to_owned()));
    if !file.is_empty() {
        settings.files.insert(path, file);
    }
    mode == AuthMode::Later
}
