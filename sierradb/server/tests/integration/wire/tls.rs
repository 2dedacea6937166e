//! Tests TLS on the binary's client port: client authentication, certificate reloads, invalid files and the tools.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use sierradb_protocol::Value;

use crate::process::{Process, SERVE, TestDir, refused, run};
use crate::resp::request;

const FILES: &str = "[tls]\ncertificate_file = 'server.crt'\nkey_file = 'server.key'\n";

struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    /// Creates a CA and writes its certificate to `<name>.crt`.
    fn new(dir: &Path, name: &str) -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        std::fs::write(dir.join(format!("{name}.crt")), issuer.pem()).unwrap();
        Self(issuer)
    }

    /// Issues a certificate for 127.0.0.1, and writes it to `<name>.crt` and its private key to `<name>.key`.
    fn sign(&self, dir: &Path, name: &str) {
        self.sign_for_years(dir, name, 2000..4000);
    }

    fn sign_for_years(&self, dir: &Path, name: &str, years: std::ops::Range<i32>) {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.not_before = rcgen::date_time_ymd(years.start, 1, 1);
        params.not_after = rcgen::date_time_ymd(years.end, 1, 1);
        let certificate = params.signed_by(&key, &self.0).unwrap();
        std::fs::write(dir.join(format!("{name}.crt")), certificate.pem()).unwrap();
        std::fs::write(dir.join(format!("{name}.key")), key.serialize_pem()).unwrap();
    }

    /// Opens a TLS connection that trusts this CA.
    fn connect(&self, server: &Process) -> StreamOwned<ClientConnection, TcpStream> {
        let mut roots = RootCertStore::empty();
        roots.add(self.0.der().clone()).unwrap();
        #[expect(deprecated, reason = "the server has no other provider either")]
        let config = ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
        let tls = ClientConnection::new(Arc::new(config), server.addr.ip().into()).unwrap();
        let socket = TcpStream::connect(server.addr).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        StreamOwned::new(tls, socket)
    }
}

fn start(dir: &Path, more: &str) -> Process {
    std::fs::write(dir.join("sierra.toml"), format!("{FILES}{more}")).unwrap();
    Process::start(dir, &[])
}

fn pongs(stream: &mut (impl Read + Write)) -> bool {
    let mut reply = [0; 7];
    let sent = stream.write_all(b"PING\r\n");
    sent.and_then(|()| stream.read_exact(&mut reply)).is_ok() && reply == *b"+PONG\r\n"
}

/// Runs `sierradb ping`, and returns its stderr if it fails.
pub(super) fn ping(dir: &Path, server: &Process, flags: &str) -> Result<(), String> {
    let line = format!("ping --timeout 20 --server {} {flags}", server.addr);
    let outcome = run(dir, &line);
    if outcome.code == 0 { Ok(()) } else { Err(outcome.stderr) }
}

#[test]
fn one_port_serves_tls_and_local_plaintext_clients() {
    let dir = &TestDir::new();
    let authority = Authority::new(dir, "ca");
    authority.sign(dir, "server");
    let server = start(dir, "");
    let (_silent, mut halfway) = (server.connect(), server.connect());
    halfway.raw(&[0x16, 3]);
    assert!(pongs(&mut authority.connect(&server)));
    assert_eq!(server.connect().call("PING"), Value::Simple("PONG".to_owned()));
    assert!(!pongs(&mut Authority::new(dir, "other").connect(&server)));
    let log = server.stop();
    assert!(!log.concat().contains("closing"), "nobody is waited for: {log:?}");
}

#[test]
fn large_reply_is_fully_delivered_to_a_half_closed_tls_client() {
    let dir = &TestDir::new();
    let authority = Authority::new(dir, "ca");
    authority.sign(dir, "server");
    let server = start(dir, "");
    let mut client = authority.connect(&server);
    let text: Vec<u8> = (0..=250).cycle().take(6_000_000).collect();
    client.write_all(&request(&[b"ECHO", &text])).unwrap();
    client.flush().unwrap();
    client.sock.shutdown(std::net::Shutdown::Write).unwrap();
    let expected = [b"$6000000\r\n".as_slice(), &text, b"\r\n"].concat();
    let mut reply = vec![0; expected.len()];
    client.read_exact(&mut reply).unwrap();
    assert!(reply == expected);
}

#[test]
fn a_client_ca_makes_client_certificates_mandatory() {
    let dir = &TestDir::new();
    let authority = Authority::new(dir, "ca");
    ["server", "client"].into_iter().for_each(|name| authority.sign(dir, name));
    Authority::new(dir, "other").sign(dir, "stranger");
    let server = start(dir, "client_ca_file = 'ca.crt'\nallow_plain = 'nobody'\n");
    assert_eq!(ping(dir, &server, "--cacert ca.crt --cert client.crt --key client.key"), Ok(()));
    for (flags, cause) in [
        ("", "this server accepts only TLS"),
        ("--cacert ca.crt", ""),
        ("--cacert ca.crt --cert stranger.crt --key stranger.key", ""),
        (
            "--cacert other.crt --cert client.crt --key client.key",
            "is not signed by a CA in the CA file",
        ),
    ] {
        let error = ping(dir, &server, flags).expect_err(flags);
        assert!(error.contains(cause), "{flags}: {error}");
    }
}

#[test]
fn a_new_certificate_is_loaded_without_dropping_connections() {
    let dir = &TestDir::new();
    let first = Authority::new(dir, "first");
    first.sign(dir, "server");
    let mut server = start(dir, "");
    let mut old = first.connect(&server);
    assert!(pongs(&mut old));
    let second = Authority::new(dir, "second");
    second.sign(dir, "next");
    std::fs::rename(dir.join("next.crt"), dir.join("server.crt")).unwrap();
    server.read_log_until("does not belong to any certificate");
    assert!(pongs(&mut first.connect(&server)), "half of a change is none");
    std::fs::rename(dir.join("next.key"), dir.join("server.key")).unwrap();
    server.read_log_until("the TLS files have changed");
    assert!(pongs(&mut second.connect(&server)));
    assert!(!pongs(&mut first.connect(&server)));
    assert!(pongs(&mut old));
}

#[test]
fn tls_key_loading_accepts_bom_and_crlf_and_reports_why_a_key_is_invalid() {
    let dir = &TestDir::new();
    let authority = Authority::new(dir, "ca");
    ["server", "another"].into_iter().for_each(|name| authority.sign(dir, name));
    let read = |name: &str| std::fs::read_to_string(dir.join(name)).unwrap();
    let key = read("server.key");
    dir.write("sierra.toml", FILES);
    for (bytes, cause) in [
        (read("another.key").into_bytes(), "does not belong to any certificate in server.crt"),
        (read("server.crt").into_bytes(), "are two files swapped?"),
        (key.replace("PRIVATE", "ENCRYPTED PRIVATE").into_bytes(), "it has a passphrase"),
        (key.encode_utf16().flat_map(u16::to_le_bytes).collect(), "it is saved as UTF-16"),
        (key.as_bytes()[..100].to_vec(), "truncated or corrupt"),
        (vec![0x30, 0x81], "it is not PEM"),
    ] {
        dir.write("server.key", bytes);
        let (code, line) = refused(dir, &SERVE, &[]);
        assert!(code == 1 && line.contains("server.key") && line.contains(cause), "{line}");
        assert!(!dir.join("data").exists(), "it leaves no trace");
    }
    dir.write("server.key", format!("\u{feff}{}", key.replace('\n', "\r\n")));
    assert!(pongs(&mut authority.connect(&start(dir, ""))));
}

#[test]
fn a_valid_certificate_is_not_replaced_by_an_invalid_one() {
    let dir = &TestDir::new();
    let authority = Authority::new(dir, "ca");
    authority.sign_for_years(dir, "server", 2000..2001);
    let http = if cfg!(feature = "http") { "[http]\naddress = '127.0.0.1:0'" } else { "" };
    let mut server = start(dir, http);
    let expired = "a certificate in server.crt expired at 2001-01-01T00:00:00Z";
    assert!(server.start_log().iter().any(|it| it.starts_with("WARN") && it.contains(expired)));
    assert!(ping(dir, &server, "--cacert ca.crt").unwrap_err().contains("expired at 2001-01-01"));
    let kept = "keeping the previous ones: a certificate in server.crt";
    for (years, line) in [
        (2000..2100, "reloaded the TLS files; the certificate expires at 2100-01-01".to_owned()),
        (2000..2001, format!("{kept} expired at 2001-01-01")),
        (2200..2201, format!("{kept} is not valid before 2200-01-01")),
    ] {
        authority.sign_for_years(dir, "server", years);
        server.signal("HUP");
        server.read_log_until(&line);
        assert!(pongs(&mut authority.connect(&server)), "{line}");
        #[cfg(feature = "http")]
        assert_eq!(
            crate::wire::http::values(&server, "sierradb_tls_certificate_expiry"),
            [4_102_444_800.0]
        );
    }
}

/// Runs `openssl` once for each line of arguments. `NEW` expands to a `req` command that generates a key.
pub(super) fn openssl(dir: &Path, lines: &[&str]) {
    for line in lines {
        let line = line.replace("NEW", "req -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256");
        let mut openssl = std::process::Command::new("openssl");
        let output = openssl.current_dir(dir).args(line.split(' ')).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
    }
}

#[test]
fn a_self_signed_certificate_is_trusted_as_its_own_ca() {
    let dir = &TestDir::new();
    openssl(
        dir,
        &[
            "NEW -x509 -subj /CN=localhost -keyout server.key -out server.crt",
            "NEW -x509 -subj /CN=localhost -keyout twin.key -out twin.crt",
        ],
    );
    let mut server = start(dir, "client_ca_file = 'server.crt'");
    let own = "--cert server.crt --key server.key";
    assert_eq!(ping(dir, &server, &format!("--cacert server.crt {own}")), Ok(()));
    let error = ping(dir, &server, &format!("--cacert twin.crt {own}")).unwrap_err();
    assert!(error.contains("is marked as a CA, and is not itself in the CA file"), "{error}");
    ping(dir, &server, "--cacert server.crt --cert twin.crt --key twin.key").unwrap_err();

    openssl(dir, &["req -x509 -subj /CN=elsewhere -key server.key -out server.crt"]);
    server.signal("HUP");
    server.read_log_until("reloaded the TLS files");
    let error = ping(dir, &server, &format!("--cacert server.crt {own}")).unwrap_err();
    assert!(error.contains("is not for 127.0.0.1: it names elsewhere"), "{error}");
    follow_advice(dir, &error);
    server.signal("HUP");
    server.read_log_until("reloaded the TLS files");
    assert_eq!(ping(dir, &server, &format!("--cacert server.crt {own}")), Ok(()));
}

/// Runs the `openssl` command that `message` suggests, and installs the resulting key and certificate for the server.
fn follow_advice(dir: &Path, message: &str) {
    openssl(dir, &[message.split_once("`openssl ").unwrap().1.split('`').next().unwrap()]);
    std::fs::rename(dir.join("new.key"), dir.join("server.key")).unwrap();
    std::fs::rename(dir.join("new.crt"), dir.join("server.crt")).unwrap();
}

#[test]
fn certificates_without_alternative_names_work_if_the_ca_has_signed_them() {
    let dir = &TestDir::new();
    // The two CAs have the same name, so only the signature identifies the issuer.
    dir.write("leaf", "basicConstraints=CA:FALSE");
    openssl(
        dir,
        &[
            "NEW -x509 -subj /CN=ca -keyout ca.key -out ca.crt",
            "NEW -x509 -subj /CN=ca -keyout false.key -out false.crt",
            "NEW -subj /CN=localhost -keyout server.key -out server.csr",
            "x509 -req -in server.csr -CA ca.crt -CAkey ca.key -set_serial 1 -extfile leaf -out server.crt",
            "x509 -req -in server.csr -CA false.crt -CAkey false.key -set_serial 1 -extfile leaf -out forged.crt",
        ],
    );
    let server = start(dir, "client_ca_file = 'ca.crt'");
    let ping = |flags: &str| ping(dir, &server, &format!("{flags} --key server.key"));
    assert_eq!(ping("--cacert ca.crt --cert server.crt"), Ok(()));
    ping("--cacert ca.crt --cert forged.crt").unwrap_err();
    let error = ping("--cacert false.crt --cert server.crt").unwrap_err();
    assert!(error.contains("is not signed by a CA in the CA file"), "{error}");
}

#[test]
fn unsupported_tls_key_error_suggests_a_working_fix_and_combined_pem_files_load() {
    let dir = &TestDir::new();
    let key = "-nodes -newkey ec -pkeyopt ec_paramgen_curve:P-521";
    openssl(
        dir,
        &[&format!("req -x509 {key} -subj /CN=localhost -keyout server.key -out server.crt")],
    );
    dir.write("sierra.toml", FILES);
    let (_, line) = refused(dir, &SERVE, &[]);
    assert!(line.contains("server.key") && line.contains("P-521"), "{line}");
    follow_advice(dir, &line);

    // Concatenate an unrelated certificate, the server's key and the server's certificate into one PEM file, with no
    // newlines between them.
    Authority::new(dir, "ca");
    let read = |name| std::fs::read_to_string(dir.join(name)).unwrap().trim_end().to_owned();
    let joined = ["ca.crt", "server.key", "server.crt"].map(read).concat();
    dir.write("server.crt", &joined);
    dir.write("server.key", &joined);
    assert_eq!(ping(dir, &start(dir, ""), "--cacert server.crt"), Ok(()));
}
