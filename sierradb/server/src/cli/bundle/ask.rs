//! Asks a running server about itself: INFO and CONFIG GET, as any client could.

use std::collections::BTreeMap;

use sierradb_io::{Io, Stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::limits::{ASK_REPLY_BYTES, ASK_TIMEOUT};

/// Why a server did not tell.
#[derive(Debug, thiserror::Error)]
pub(super) enum AskError {
    #[error("no server answers at {address}: {cause}")]
    Unreachable { address: String, cause: String },
    #[error("{address} did not answer {request} within {ASK_TIMEOUT:?}")]
    Silent { address: String, request: &'static str },
    #[error("{address} answered {request} with {found:?}")]
    Refused { address: String, request: &'static str, found: String },
}

/// What a server says about itself.
pub(super) struct Answers {
    /// All sections of INFO.
    pub(super) info: String,
    /// Its settings.
    pub(super) config: BTreeMap<String, String>,
}

/// Asks the server at `host:port`.
pub(super) async fn ask(
    io: &Io,
    (host, port): (&str, u16),
    password: Option<&str>,
) -> Result<Answers, AskError> {
    let address = format!("{host}:{port}");
    let unreachable = |cause: String| AskError::Unreachable { address: address.clone(), cause };
    let stream = io.timeout(ASK_TIMEOUT, io.net().connect(host, port)).await;
    let stream = stream.ok_or_else(|| unreachable("it takes too long".to_owned()))?;
    let stream = stream.map_err(|error| unreachable(error.kind.to_string()))?;
    let mut server = Connection { io, stream, address };
    if let Some(password) = password {
        server.request("AUTH", &["AUTH", password]).await?;
    }
    let info = server.request("INFO", &["INFO", "everything"]).await?;
    let config = server.request("CONFIG GET", &["CONFIG", "GET", "*"]).await?;
    let pairs = config.chunks(2).filter_map(|pair| match pair {
        [name, value] => Some((name.clone(), value.clone())),
        _ => None,
    });
    Ok(Answers { info: info.concat(), config: pairs.collect() })
}

struct Connection<'a> {
    io: &'a Io,
    stream: Box<dyn Stream>,
    address: String,
}

impl Connection<'_> {
    /// Sends a request, and returns the texts of its reply.
    async fn request(
        &mut self,
        request: &'static str,
        words: &[&str],
    ) -> Result<Vec<String>, AskError> {
        let mut text = format!("*{}\r\n", words.len());
        for word in words {
            text.push_str(&format!("${}\r\n{word}\r\n", word.len()));
        }
        let (address, stream) = (self.address.clone(), &mut self.stream);
        let exchange = async {
            stream.write_all(text.as_bytes()).await.map_err(|error| error.to_string())?;
            let mut reply = Vec::new();
            loop {
                if let Some(texts) = parse(&reply) {
                    return texts;
                }
                if reply.len() > ASK_REPLY_BYTES {
                    return Err(format!("more than {ASK_REPLY_BYTES} bytes"));
                }
                match stream.read_buf(&mut reply).await {
                    Ok(0) => return Err("nothing".to_owned()),
                    Ok(_) => {}
                    Err(error) => return Err(error.to_string()),
                }
            }
        };
        match self.io.timeout(ASK_TIMEOUT, exchange).await {
            None => Err(AskError::Silent { address, request }),
            Some(Err(found)) => Err(AskError::Refused { address, request, found }),
            Some(Ok(texts)) => Ok(texts),
        }
    }
}

/// The texts of a reply of RESP2: a word, a bulk string or an array of them. An error is what it says; `None` if more is
/// to come.
fn parse(reply: &[u8]) -> Option<Result<Vec<String>, String>> {
    let (line, mut rest) = line(reply)?;
    let (kind, line) = line.split_at_checked(1)?;
    match kind {
        "+" => Some(Ok(vec![line.to_owned()])),
        "$" => bulk(reply).map(|(text, _)| Ok(vec![text])),
        "*" => {
            let mut texts = Vec::new();
            for _ in 0..line.parse::<usize>().unwrap_or(0) {
                let (text, behind) = bulk(rest)?;
                texts.push(text);
                rest = behind;
            }
            Some(Ok(texts))
        }
        _ => Some(Err(line.to_owned())),
    }
}

fn bulk(bytes: &[u8]) -> Option<(String, &[u8])> {
    let (head, rest) = line(bytes)?;
    let len = head.strip_prefix('$')?.parse::<usize>().ok()?;
    let text = String::from_utf8_lossy(rest.get(..len)?).into_owned();
    Some((text, rest.get(len + 2..)?))
}

fn line(bytes: &[u8]) -> Option<(&str, &[u8])> {
    let end = bytes.windows(2).position(|end| end == b"\r\n")?;
    Some((std::str::from_utf8(bytes.get(..end)?).ok()?, bytes.get(end + 2..)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_read_once_they_are_whole() {
        let texts = |reply: &str| parse(reply.as_bytes());
        assert_eq!(texts("+OK\r\n"), Some(Ok(vec!["OK".to_owned()])));
        assert_eq!(texts("-NOAUTH log in\r\n"), Some(Err("NOAUTH log in".to_owned())));
        let pair = "*2\r\n$1\r\na\r\n$3\r\nb\r\n\r\n";
        assert_eq!(texts(pair), Some(Ok(vec!["a".to_owned(), "b\r\n".to_owned()[..3].to_owned()])));
        for cut in 0..pair.len() {
            assert_eq!(texts(&pair[..cut]), None, "{cut} bytes");
        }
    }
}
