//! The pages that a visitor's user may open. The menu and the links to other pages leave out the rest.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use futures_util::future::try_join_all;

use crate::error::Result;
use crate::server::ServerConnection;

/// The number of a user's prefixes that are tried in search of a stream to which the user may append.
const TRIED_PREFIXES: usize = 16;

/// The server's last answers for one user. They are kept between requests, because the menu of a slow page is sent before
/// the server replies.
#[derive(Default)]
pub(crate) struct PermittedPages {
    denied: Mutex<BTreeSet<&'static str>>,
}

impl PermittedPages {
    pub(crate) fn contains(&self, page: &str) -> bool {
        !self.denied().contains(page)
    }

    /// Asks the server about the requests without which each page has no content.
    pub(crate) async fn refresh(&self, server: &ServerConnection) -> Result<()> {
        let prefixes = server.prefixes.as_deref().unwrap_or_default();
        let filter = prefixes.first().map(|it| vec!["PREFIX", it.as_str()]).unwrap_or_default();
        let list = [&["EREAD", "PARTITIONS", "*", "FROM", "0"][..], &filter].concat();
        let streams = [&["ESTREAMS", "0"][..], &filter].concat();
        let needs: [(&[&'static str], &[&str]); 8] = [
            (&["", "clients"], &["INFO"]),
            (&["events", "streams"], &list),
            (&["streams"], &streams),
            (&["groups"], &["EGROUP", "LIST"]),
            (&["cluster"], &["ECLUSTER", "STATUS"]),
            (&["cluster"], &["ECLUSTER", "NODES"]),
            (&["cluster"], &["ECLUSTER", "PARTITIONS"]),
            (&["retention"], &["ERETAIN", "LIST"]),
        ];
        let answers: Vec<_> = needs.iter().map(|(_, request)| server.may(request)).collect();
        let answers = try_join_all(answers).await?;
        let refused = needs.iter().zip(answers).filter(|(_, is_permitted)| !is_permitted);
        let mut denied: BTreeSet<_> =
            refused.flat_map(|((pages, _), _)| pages.iter().copied()).collect();
        if !may_append_somewhere(server, prefixes).await? {
            denied.insert("append");
        }
        *self.denied() = denied;
        Ok(())
    }

    fn denied(&self) -> MutexGuard<'_, BTreeSet<&'static str>> {
        self.denied.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The server does not list the patterns for appends, so this tries an arbitrary id and the prefixes for reads.
async fn may_append_somewhere(server: &ServerConnection, prefixes: &[String]) -> Result<bool> {
    let streams = prefixes.iter().take(TRIED_PREFIXES).map(String::as_str).chain(["stream"]);
    let answers: Vec<_> = streams.map(|stream| server.may_append_to(stream)).collect();
    Ok(try_join_all(answers).await?.contains(&true))
}
