//! Compares the certificates that the server, the tools and the console accept with those that `openssl verify` accepts.

use std::path::Path;

use crate::process::{Process, SERVE, TestDir, refused};
use crate::wire::tls::{openssl, ping};

const CA: &str = "basicConstraints=critical,CA:TRUE";
const LEAF: &str = "basicConstraints=CA:FALSE|subjectAltName=IP:127.0.0.1,DNS:localhost";
/// A certificate without a `subjectAltName`, which names its host only in its common name.
const UNNAMED: &str = "subjectKeyIdentifier=hash";
/// The extension list that requests an X.509 version 1 certificate, which has no extensions.
const VERSION_1: &str = "";
/// A sentinel to pass in place of an extension list. It produces a self-signed CA certificate that expired in 2001.
const EXPIRED: &str = "expired";

/// Whether a certificate chain is accepted, as `[presented by a server, presented by a client]`.
type Verdict = [bool; 2];
const BOTH: Verdict = [true, true];
const NEITHER: Verdict = [false, false];
const SERVER: Verdict = [true, false];
const CLIENT: Verdict = [false, true];

/// A certificate chain in a temporary directory: the self-signed root `0.crt`, then `1.crt` and so on.
struct Chain {
    dir: TestDir,
    extensions: Vec<String>,
    listed: usize,
}

impl Chain {
    /// Creates a chain. Each entry of `extensions` lists one certificate's extensions, separated by `|`. The CA file
    /// holds certificate number `listed`.
    fn new(extensions: &[&str], listed: usize) -> Self {
        let extensions = extensions.iter().map(|it| it.replace("$CA", CA).replace("$LEAF", LEAF));
        let chain = Self { dir: TestDir::new(), extensions: extensions.collect(), listed };
        (0..chain.extensions.len()).for_each(|number| chain.issue(number));
        let read =
            |number| std::fs::read_to_string(chain.dir.join(format!("{number}.crt"))).unwrap();
        chain.dir.write("listed.crt", read(listed));
        let presented = (listed + 1).min(chain.last())..=chain.last();
        chain.dir.write("chain.crt", presented.rev().map(read).collect::<String>());
        chain
    }

    fn last(&self) -> usize {
        self.extensions.len() - 1
    }

    fn issue(&self, number: usize) {
        let name =
            if number == self.last() { "localhost".to_owned() } else { format!("ca-{number}") };
        let extensions = &self.extensions[number];
        if extensions == EXPIRED {
            let (mut params, key) =
                (rcgen::CertificateParams::default(), rcgen::KeyPair::generate().unwrap());
            params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
            params.distinguished_name.push(rcgen::DnType::CommonName, name);
            params.not_after = rcgen::date_time_ymd(2001, 1, 1);
            self.dir.write("0.crt", params.self_signed(&key).unwrap().pem());
            return self.dir.write("0.key", key.serialize_pem());
        }
        self.dir.write("extensions", extensions.replace('|', "\n"));
        let file = if extensions == VERSION_1 { "" } else { " -extfile extensions" };
        let signer = match number.checked_sub(1) {
            Some(issuer) => format!("-CA {issuer}.crt -CAkey {issuer}.key"),
            None => "-signkey 0.key".to_owned(),
        };
        let request = format!("NEW -subj /CN={name} -keyout {number}.key -out request");
        let sign =
            format!("x509 -req -in request {signer} -set_serial 1{number} -out {number}.crt{file}");
        openssl(&self.dir, &[&request, &sign]);
    }

    fn run_openssl(&self, line: &str) -> std::process::Output {
        let mut openssl = std::process::Command::new("openssl");
        openssl.current_dir(&*self.dir).args(line.split(' ')).output().unwrap()
    }

    /// Returns false if OpenSSL did not create a requested version 1 certificate, as happens from OpenSSL 3.2 on.
    fn is_as_requested(&self) -> bool {
        self.extensions.iter().zip(0..).filter(|(it, _)| *it == VERSION_1).all(|(_, number)| {
            let shown = self.run_openssl(&format!("x509 -text -in {number}.crt")).stdout;
            String::from_utf8(shown).unwrap().contains("Version: 1 ")
        })
    }

    fn verdict_of_openssl(&self) -> Verdict {
        let files = format!("-trusted listed.crt -untrusted chain.crt {}.crt", self.last());
        let verify = |purpose| format!("verify -partial_chain -purpose {purpose} {files}");
        ["sslserver", "sslclient"].map(|it| self.run_openssl(&verify(it)).status.success())
    }

    fn start(&self, tls: &str) -> Process {
        let small = "bucket.count = 1\nsegment.size_bytes = 1048576\nstorage.min_free_bytes = 0";
        self.dir.write("sierra.toml", format!("{small}\n[tls]\n{tls}"));
        Process::start(&self.dir, &[])
    }

    /// Starts a server with this certificate chain, connects with `ping` and the console, and returns the result of
    /// `ping`.
    fn present_as_server(&self) -> Result<(), String> {
        let server = self
            .start(&format!("certificate_file = 'chain.crt'\nkey_file = '{}.key'", self.last()));
        let outcome = ping(&self.dir, &server, "--cacert listed.crt");
        #[cfg(feature = "console")]
        assert_console_agrees(&self.dir, &server, "--cacert listed.crt", &outcome);
        outcome
    }

    /// Presents the chain to a new server as a client certificate, and returns that server if it accepts the chain.
    fn present_as_client(&self) -> Option<Process> {
        openssl(&self.dir, &["NEW -x509 -subj /CN=localhost -keyout own.key -out own.crt"]);
        let server = self.start(
            "certificate_file = 'own.crt'\nkey_file = 'own.key'\nclient_ca_file = 'listed.crt'",
        );
        let flags = format!("--cacert own.crt --cert chain.crt --key {}.key", self.last());
        let outcome = ping(&self.dir, &server, &flags);
        #[cfg(feature = "console")]
        assert_console_agrees(&self.dir, &server, &flags, &outcome);
        outcome.is_ok().then_some(server)
    }

    /// Asserts that SierraDB accepts or refuses the chain as `expected`, and that any error from `ping` contains
    /// `cause`.
    fn assert_verdict(&self, expected: Verdict, cause: &str) {
        let (as_server, as_client) = (self.present_as_server(), self.present_as_client());
        let case = (&self.extensions, self.listed);
        assert_eq!([as_server.is_ok(), as_client.is_some()], expected, "{case:?}: {as_server:?}");
        assert!(
            as_server.as_ref().err().is_none_or(|it| it.contains(cause)),
            "{case:?}: {as_server:?}"
        );
    }
}

/// Starts a console with the TLS options in `flags`, and asserts that it connects to the server if and only if `ping`
/// did.
#[cfg(feature = "console")]
fn assert_console_agrees(dir: &Path, server: &Process, flags: &str, pinged: &Result<(), String>) {
    use std::io::{Read, Write};

    let line = format!("console --listen 127.0.0.1:0 --server {} {flags}", server.addr);
    let mut console = Process::spawn(crate::process::command(dir, &[]).args(line.split(' ')));
    let address = console.read_log_until("http://").replace('/', "");
    let (mut socket, mut page) = (std::net::TcpStream::connect(&address).unwrap(), String::new());
    // The second request only ends the connection. It is refused, because its header is that of a proxy.
    let head = format!("GET / HTTP/1.1\r\nHost: {address}\r\n");
    write!(socket, "{head}\r\n{head}Connection: close\r\n\r\n").unwrap();
    socket.read_to_string(&mut page).unwrap();
    // Check the body too: a slow page is sent with status 200 even if it later fails.
    let is_served = page.starts_with("HTTP/1.1 200 ") && !page.contains("cannot reach the server");
    assert_eq!(is_served, pinged.is_ok(), "{pinged:?}: {page}");
}

/// Asserts that OpenSSL and SierraDB both give the expected verdict on each chain. A case is `(extensions of each
/// certificate, index of the trusted certificate, verdict, expected error text)`.
fn agree_with_openssl(cases: &[(&[&str], usize, Verdict, &str)]) {
    for (extensions, listed, expected, cause) in cases {
        let chain = Chain::new(extensions, *listed);
        if chain.is_as_requested() {
            assert_eq!(chain.verdict_of_openssl(), *expected, "OpenSSL on {extensions:?}");
            chain.assert_verdict(*expected, cause);
        }
    }
}

#[test]
fn certificate_chain_is_rejected_unless_every_issuer_is_a_ca() {
    let not_ca = "is not marked as a CA";
    agree_with_openssl(&[
        (&[CA, LEAF], 0, BOTH, ""),
        (&[CA, UNNAMED], 0, BOTH, ""),
        (&[VERSION_1, LEAF], 0, BOTH, ""),
        (&["keyUsage=keyCertSign", LEAF], 0, BOTH, ""),
        (&[CA, CA, LEAF], 1, BOTH, ""),
        (&[LEAF, LEAF], 0, NEITHER, not_ca),
        (&[LEAF, UNNAMED], 0, NEITHER, not_ca),
        (&[LEAF, CA, LEAF], 0, NEITHER, not_ca),
        (&["$LEAF|keyUsage=keyCertSign", LEAF], 0, NEITHER, not_ca),
        (&["subjectAltName=DNS:ca", LEAF], 0, NEITHER, not_ca),
        (&[CA, LEAF, LEAF], 1, NEITHER, not_ca),
        (&[CA, VERSION_1, LEAF], 1, NEITHER, not_ca),
        (&[CA, LEAF, LEAF], 0, NEITHER, not_ca),
    ]);
}

#[test]
fn ca_key_usage_path_length_and_name_constraints_are_enforced() {
    let (no_signing, outside) =
        ("$CA|keyUsage=digitalSignature", "$CA|nameConstraints=permitted;DNS:db.test");
    agree_with_openssl(&[
        (&["$CA|keyUsage=critical,keyCertSign,cRLSign", LEAF], 0, BOTH, ""),
        (&[no_signing, LEAF], 0, NEITHER, "without keyCertSign"),
        (&[no_signing, UNNAMED], 0, NEITHER, "without keyCertSign"),
        (&[CA, no_signing, LEAF], 0, NEITHER, "without keyCertSign"),
        (&["$CA|extendedKeyUsage=serverAuth", LEAF], 0, SERVER, ""),
        (&["$CA|extendedKeyUsage=clientAuth", UNNAMED], 0, CLIENT, "without serverAuth"),
        (&["$CA,pathlen:0", LEAF], 0, BOTH, ""),
        (&["$CA,pathlen:0", CA, LEAF], 0, NEITHER, "pathlen"),
        (&["$CA,pathlen:1", CA, LEAF], 0, BOTH, ""),
        (&["$CA,pathlen:1", CA, CA, LEAF], 0, NEITHER, "pathlen"),
        (&["$CA|nameConstraints=permitted;DNS:localhost", LEAF], 0, BOTH, ""),
        (&[outside, LEAF], 0, NEITHER, "name constraints"),
        (&["$CA|1.2.3.4=critical,ASN1:NULL", LEAF], 0, NEITHER, "critical extension"),
    ]);
}

#[test]
fn directly_trusted_certificate_is_accepted_only_for_its_declared_key_usages() {
    agree_with_openssl(&[
        (&[CA], 0, BOTH, ""),
        (&[LEAF], 0, BOTH, ""),
        (&[UNNAMED], 0, BOTH, ""),
        (&[CA, LEAF], 1, BOTH, ""),
        (&["$LEAF|extendedKeyUsage=serverAuth"], 0, SERVER, ""),
        (&["$CA|extendedKeyUsage=clientAuth"], 0, CLIENT, "without serverAuth"),
        (&["$CA|keyUsage=keyCertSign"], 0, NEITHER, "without digitalSignature"),
        (&[CA, "$LEAF|keyUsage=keyEncipherment"], 0, SERVER, ""),
        (&[EXPIRED], 0, NEITHER, "expired at 2001"),
    ]);
}

#[test]
fn a_common_name_counts_only_directly_below_a_ca_without_name_constraints() {
    for extensions in
        [&[CA, CA, UNNAMED][..], &["$CA|nameConstraints=permitted;DNS:db.test", UNNAMED]]
    {
        let error = Chain::new(extensions, 0).present_as_server().unwrap_err();
        assert!(error.contains("has no subjectAltName"), "{error}");
    }
}

#[test]
fn a_version_1_certificate_is_refused_with_a_remedy() {
    let chain = Chain::new(&[CA, VERSION_1], 0);
    if !chain.is_as_requested() {
        return;
    }
    let cause = "is of X.509 version 1, which is not supported. Issue one with extensions";
    chain.dir.write("sierra.toml", "[tls]\ncertificate_file = '1.crt'\nkey_file = '1.key'");
    let (_, line) = refused(&chain.dir, &SERVE, &[]);
    assert!(line.contains("1.crt") && line.contains(cause), "{line}");

    let mut server =
        chain.start("certificate_file = '0.crt'\nkey_file = '0.key'\nclient_ca_file = '0.crt'");
    let error = ping(&chain.dir, &server, "--cacert 0.crt --cert 1.crt --key 1.key").unwrap_err();
    assert!(error.contains(cause), "{error}");
    chain.run_openssl(&format!("s_client -connect {} -cert 1.crt -key 1.key", server.addr));
    server.read_log_until(cause);
}

#[test]
fn tls_accepts_an_expired_ca_and_the_any_purpose_key_usage_although_openssl_does_not() {
    let [expired, any] = [&[EXPIRED, LEAF][..], &["$LEAF|extendedKeyUsage=anyExtendedKeyUsage"]]
        .map(|it| Chain::new(it, 0));
    for chain in [&expired, &any] {
        assert_eq!(chain.verdict_of_openssl(), NEITHER);
        chain.assert_verdict(BOTH, "");
    }
    let server = expired.present_as_client().unwrap();
    let log = server.stop();
    assert_eq!(
        log.iter().filter(|it| it.contains("the CA 'ca-0' expired at 2001")).count(),
        1,
        "{log:?}"
    );
}

/// Python 3.13 verifies certificates as `-x509_strict` does.
#[test]
fn the_certificates_of_the_manual_pass_strict_verification() {
    let manual = include_str!("../../../../docs/operate/security.md");
    let block = manual.split("```").find(|it| it.starts_with("sh\nnew")).unwrap();
    let dir: &Path = &TestDir::new();
    let mut shell = std::process::Command::new("sh");
    let output =
        shell.current_dir(dir).args(["-ec", block.strip_prefix("sh").unwrap()]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    openssl(dir, &["verify -x509_strict -purpose sslserver -trusted ca.crt server.crt"]);
}
