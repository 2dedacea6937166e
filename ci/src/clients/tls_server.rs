//! A test server that requires TLS, with a user who may only read `order-*` streams.

use crate::error::Failure;
use crate::shell;
use ci::server::Server;
use std::path::{Path, PathBuf};

/// The file name of the CA certificate that clients must trust.
pub(super) const AUTHORITY: &str = "ca.crt";

/// Creates a CA in `dir`, and for the key `server.key` the certificates `server.crt` and `expired.crt`.
pub(super) fn create_certificates(dir: &Path) -> Result<(), Failure> {
    std::fs::create_dir_all(dir).map_err(Failure::file(dir))?;
    let new = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1";
    let authority = format!(
        "{new} -subj /CN=authority -keyout ca.key -out {AUTHORITY} -addext keyUsage=keyCertSign"
    );
    let own = format!(
        "{new} -subj /CN=localhost -keyout server.key -out server.crt -CA {AUTHORITY} -CAkey ca.key \
         -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:localhost,IP:127.0.0.1"
    );
    // `req` cannot create a certificate that expires at once, so `x509` signs a copy.
    let request =
        "x509 -x509toreq -in server.crt -key server.key -copy_extensions copy -out server.csr";
    let expired = format!(
        "x509 -req -in server.csr -copy_extensions copy -days 0 -CA {AUTHORITY} -CAkey ca.key -out expired.crt"
    );
    for words in [&authority, &own, request, &expired] {
        shell::output(dir, "openssl", &words.split(' ').collect::<Vec<_>>())?;
    }
    Ok(())
}

/// Starts the server with the user `board` and `password`. Returns it with the path of its CA certificate.
pub(super) fn start(
    binary: &Path,
    dir: &Path,
    password: &str,
) -> Result<(Server, PathBuf), Failure> {
    create_certificates(dir)?;
    let [certificate, key] =
        ["server.crt", "server.key"].map(|it| dir.join(it).display().to_string());
    let users = format!(
        "user default off\nuser board on >{password} %R~order-* +@read +@pubsub +@connection +info"
    );
    let settings = [
        ("SIERRA_TLS_CERTIFICATE_FILE", certificate.as_str()),
        ("SIERRA_TLS_KEY_FILE", &key),
        ("SIERRA_TLS_ALLOW_PLAIN", "nobody"),
        ("SIERRA_AUTH_USERS", &users),
    ];
    Ok((Server::start(binary, dir, &settings)?, dir.join(AUTHORITY)))
}
