//! A new node asks any node of a cluster for its place, on the client port: so it needs the password, and nothing else.

use std::net::SocketAddr;
use std::time::Duration;

use sierradb_cluster::Welcome;
use sierradb_io::Io;
use sierradb_net::{multiaddr, socket_addr};
use sierradb_protocol::command::ECluster;
use sierradb_protocol::{Command, Value};

use crate::config::split_address;
use crate::tool::ServerArgs;
use crate::tool::cluster::{field, text};
use crate::tool::peer::{Peer, PeerError};

/// Pause between two attempts.
const AGAIN: Duration = Duration::from_secs(1);

/// Asks until `server` has answered `join`, or has refused it for good.
///
/// # Errors
/// Why it has refused.
pub(crate) async fn ask_to_join(
    io: &Io,
    server: &ServerArgs,
    join: ECluster,
) -> Result<Welcome, String> {
    let mut told = String::new();
    loop {
        let error = match ask(io, server, join).await {
            Ok(Some(welcome)) => return Ok(welcome),
            Ok(None) => {
                return Err("its answer is not understood: is it of another version?".to_owned());
            }
            Err(error) if error.passes_by_itself() => error.to_string(),
            Err(PeerError::PasswordMissing { .. } | PeerError::PasswordWrong { .. }) => {
                return Err("it wants its password: set the same auth.password here".to_owned());
            }
            Err(error) => return Err(error.to_string()),
        };
        if error != told {
            tracing::warn!("not joined yet: {error}; cluster.join is the client address of a node");
            told = error;
        }
        io.sleep(AGAIN).await;
    }
}

async fn ask(io: &Io, server: &ServerArgs, join: ECluster) -> Result<Option<Welcome>, PeerError> {
    let reply = Peer::connect(io, server).await?.ask(&Command::ECluster(join)).await?;
    let Some(Value::Bulk(ticket)) = field(&reply, "ticket") else { return Ok(None) };
    let (welcome, listens) =
        (Welcome::decode(ticket), socket_addr(&text(&reply, "cluster_address")));
    let Some((mut welcome, mut listens)) = welcome.zip(listens) else { return Ok(None) };
    // It listens on all of its addresses, and so on the one that was asked.
    if listens.ip().is_unspecified()
        && let Some((host, port)) = split_address(server.address())
        && let Ok(found) = io.net().resolve(host, port).await
    {
        let is_alike = |it: &&SocketAddr| it.is_ipv4() == listens.is_ipv4();
        let asked = found.iter().find(is_alike).or(found.first());
        listens.set_ip(asked.map_or(listens.ip(), SocketAddr::ip));
    }
    welcome.address = multiaddr(listens);
    Ok(Some(welcome))
}
