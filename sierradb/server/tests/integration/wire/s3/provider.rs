//! Starts real S3 servers, and gateways that change their replies.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};

use object_store::aws::{AwsAuthorizer, AwsCredential};

use crate::clients::programs::program;
use crate::process::{TestDir, until};

pub(super) const SECRET: &str = "very-secret-key";

/// An S3 server on free local ports, with the user `saver` and the bucket `backups`. It is killed when this is dropped.
pub(super) struct Provider {
    child: Child,
    pub(super) port: u16,
    _dir: TestDir,
}

impl Provider {
    pub(super) fn seaweed() -> Option<Self> {
        let dir = TestDir::new();
        let mut weed = program("weed", &["version"])?;
        let credentials = format!(r#"[{{"accessKey":"saver","secretKey":"{SECRET}"}}]"#);
        let actions = r#"["Admin","Read","Write","List"]"#;
        dir.write("s3.json", format!(r#"{{"identities":[{{"name":"saver","credentials":{credentials},"actions":{actions}}}]}}"#));
        let flags = "server -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.peers=none -master.telemetry=false \
                     -master.volumeSizeLimitMB=16 -volume.max=32 -volume.minFreeSpace=0 -s3 -s3.config=s3.json \
                     -s3.port.iceberg=0 -s3.localSocket=s3.sock -filer.localSocket=filer.sock";
        weed.args(flags.split(' '));
        let ports = [(); 8].map(|()| crate::ports::reserve());
        for (service, ports) in ["s3", "filer", "master", "volume"].iter().zip(ports.chunks(2)) {
            weed.args([
                format!("-{service}.port={}", ports[0]),
                format!("-{service}.port.grpc={}", ports[1]),
            ]);
        }
        Some(Self::start(weed, dir, ports[0]))
    }

    pub(super) fn minio() -> Option<Self> {
        let (mut minio, port) = (program("minio", &["--version"])?, crate::ports::reserve());
        minio.args([
            "server",
            "objects",
            "--certs-dir=certs",
            &format!("--address=127.0.0.1:{port}"),
        ]);
        minio.envs([("MINIO_ROOT_USER", "saver"), ("MINIO_ROOT_PASSWORD", SECRET)]);
        minio
            .envs(["MINIO_UPDATE", "MINIO_CALLHOME_ENABLE", "MINIO_BROWSER"].map(|it| (it, "off")));
        Some(Self::start(minio, TestDir::new(), port))
    }

    fn start(mut command: Command, dir: TestDir, port: u16) -> Self {
        command.current_dir(&*dir).env("HOME", &*dir).stdout(Stdio::null()).stderr(Stdio::null());
        let provider = Self { child: command.spawn().unwrap(), port, _dir: dir };
        until(|| TcpStream::connect(("127.0.0.1", port)).is_ok());
        until(|| provider.try_send("PUT", "", b"").is_ok());
        provider
    }

    /// Sends a request for a path below the bucket, and returns the reply.
    pub(super) fn send(&self, method: &str, path: &str, body: &[u8]) -> String {
        self.try_send(method, path, body).unwrap()
    }

    fn try_send(&self, method: &str, path: &str, body: &[u8]) -> Result<String, String> {
        let host = format!("127.0.0.1:{}", self.port);
        let request =
            hyper::Request::builder().method(method).uri(format!("http://{host}/backups{path}"));
        let mut request = request.body(body.to_vec().into()).unwrap();
        let keys = AwsCredential { key_id: "saver".into(), secret_key: SECRET.into(), token: None };
        AwsAuthorizer::new(&keys, "s3", "us-east-1").try_authorize(&mut request, None).unwrap();
        let mut head = format!(
            "{method} /backups{path} HTTP/1.0\r\nhost: {host}\r\ncontent-length: {}\r\n",
            body.len()
        );
        for (name, value) in request.headers() {
            head += &format!("{name}: {}\r\n", value.to_str().unwrap());
        }
        let reply = String::from_utf8(exchange(self.port, &(head + "\r\n"), body)).unwrap();
        if reply.starts_with("HTTP/1.0 20") { Ok(reply) } else { Err(reply) }
    }

    /// Returns the paths of the objects with events in the backup `shop`.
    pub(super) fn pieces(&self) -> Vec<String> {
        let listing = self.send("GET", "?list-type=2&prefix=shop", b"");
        listing
            .split(['<', '>'])
            .filter(|it| it.ends_with(".seg"))
            .map(|it| format!("/{it}"))
            .collect()
    }

    /// Starts a proxy that applies `rule` to the head of each request, and returns its port.
    pub(super) fn gateway(&self, rule: impl Fn(&str) -> Option<Action> + Send + 'static) -> u16 {
        let (listener, target) = (TcpListener::bind("127.0.0.1:0").unwrap(), self.port);
        let port = listener.local_addr().unwrap().port();
        let serve = move |stream: TcpStream| {
            let (mut reader, mut head) = (BufReader::new(&stream), String::new());
            while reader.read_line(&mut head)? > 2 {}
            let len = head.lines().find_map(|it| it.strip_prefix("content-length: ")?.parse().ok());
            let mut body = vec![0; len.unwrap_or(0)];
            reader.read_exact(&mut body)?;
            let forward = || exchange(target, &head.replacen("HTTP/1.1", "HTTP/1.0", 1), &body);
            let reply = match rule(&head) {
                None => forward(),
                Some(Action::Reply(status, body)) => format!(
                    "HTTP/1.0 {status} \r\netag: \"1\"\r\ncontent-length: {}\r\n\r\n{body}",
                    body.len()
                )
                .into(),
                Some(Action::AddHeader(header)) => String::from_utf8(forward())
                    .unwrap()
                    .replacen("\r\n", &format!("\r\n{header}\r\n"), 1)
                    .into(),
            };
            (&stream).write_all(&reply)
        };
        // A connection fails if the tool exits during a request.
        std::thread::spawn(move || listener.incoming().for_each(|it| drop(it.and_then(&serve))));
        port
    }
}

impl Drop for Provider {
    fn drop(&mut self) {
        drop((self.child.kill(), self.child.wait()));
    }
}

/// What a gateway does instead of just forwarding a request.
pub(super) enum Action {
    Reply(u16, String),
    /// Adds a header to the server's reply.
    AddHeader(&'static str),
}

impl Action {
    pub(super) fn error(status: u16, code: &str, message: &str) -> Self {
        let fields = format!("<Code>{code}</Code><Message>{message} {SECRET}</Message>");
        Self::Reply(status, format!("<Error>{fields}<Region>eu-west-3</Region></Error>"))
    }
}

fn exchange(port: u16, head: &str, body: &[u8]) -> Vec<u8> {
    let (mut stream, mut reply) = (TcpStream::connect(("127.0.0.1", port)).unwrap(), Vec::new());
    stream.write_all(&[head.as_bytes(), body].concat()).unwrap();
    stream.read_to_end(&mut reply).unwrap();
    reply
}
