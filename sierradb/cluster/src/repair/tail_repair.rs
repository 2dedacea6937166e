//! Repairs a log whose end is corrupt. The replica must neither vote nor acknowledge until it again holds every entry
//! that it may have acknowledged.
//!
//! It fetches all of the leader's entries after its own commit index, because its uncommitted entries may have been
//! replaced meanwhile. The leader first confirms its leadership with a majority, which cannot include the corrupt
//! replica. So the leader's log has every entry that the replica may have acknowledged and that can still be committed.
//!
//! The leader's confirmation must start after the replica's request. The replica records that it is being repaired,
//! saves a copy of the corrupt end, truncates the log, writes the received entries, and starts.

use std::sync::atomic::Ordering;

use sierradb::internal::replica::{LogStart, Order, ReplicaEntry, Standing};
use sierradb_io::site;
use tokio::sync::oneshot;

use super::Repairer;
use crate::base::knobs::FETCH_BYTES;
use crate::base::limits::{CALL_TIMEOUT, TAIL_RETRY_DELAY};
use crate::message::{LogTail, Rpc};
use crate::replica::UnappliedEntries;
use crate::replication::ReplicaHandle;

impl Repairer {
    /// Fetches the lost entries from the leader, and returns the state to start the replica with. `first` is the
    /// leader's reply for [`Self::tail_start`]. Waits for as long as there is no leader.
    pub(super) async fn repair_tail(
        &self,
        handle: &ReplicaHandle,
        start: LogStart,
        first: LogTail,
    ) -> Result<LogStart, String> {
        let bucket_id = handle.log.bucket_id();
        let (mut from, mut first) = (start.committed + 1, Some(first));
        let mut whole = LogStart { standing: Standing::Sound, ..start };
        let mut to_cut = (!whole.open.is_empty()).then_some(from);
        whole.open.clear();
        whole.terms.retain(|(index, _)| *index < from);
        let (mut ticket, mut progress_at) = (0, self.cx.io.clock().now());
        loop {
            let refill = match first.take() {
                None => self.fetch_tail(bucket_id, from).await,
                first => first,
            };
            let Some(refill) = refill else {
                self.report_unrepaired(handle, progress_at);
                self.cx.io.sleep(TAIL_RETRY_DELAY).await;
                continue;
            };
            handle.is_unrepaired.store(false, Ordering::Relaxed);
            progress_at = self.cx.io.clock().now();
            let decode = |(index, term, frame)| ReplicaEntry::from_frame((index, term), frame);
            let made = refill.entries.into_iter().map(decode);
            let Ok(entries) = made.collect::<Result<Vec<_>, _>>() else { continue };
            let is_next = entries.iter().zip(from..).all(|(entry, index)| entry.index == index);
            let end = entries.last().map_or(from, |last| last.index + 1);
            if !is_next || (refill.is_last && end <= refill.committed) {
                tracing::warn!(
                    bucket = bucket_id,
                    from,
                    "another node sent entries that do not match this log; retrying the repair"
                );
                self.cx.io.sleep(TAIL_RETRY_DELAY).await;
                continue;
            }
            for entry in &entries {
                if whole.terms.last().is_none_or(|(_, term)| *term < entry.term) {
                    whole.terms.push((entry.index, entry.term));
                }
            }
            let clears_damage = ticket == 0;
            let cut_from = to_cut.take();
            from += u64::try_from(entries.len()).unwrap_or(u64::MAX);
            let is_later = refill.term > whole.term;
            if refill.is_last && is_later {
                (whole.term, whole.vote) = (refill.term, 0);
            }
            whole.open.extend(entries.iter().cloned());
            let vote = refill.is_last.then_some((whole.term, whole.vote));
            ticket += 1;
            let ends_repair = refill.is_last;
            handle.log.submit(Order {
                clears_damage,
                ends_repair,
                ticket,
                vote,
                cut_from,
                entries,
            });
            handle.log.stored(ticket - 1).await?;
            whole.committed = refill.committed.min(from - 1).max(whole.committed);
            handle.log.commit(whole.committed);
            for entry in whole.open.extract_if(.., |entry| entry.index <= whole.committed) {
                let change = entry.members().map(|(members, _)| members);
                if let Some(members) = change.filter(|it| it.index > handle.members().index) {
                    handle.set_members(members);
                }
            }
            if refill.is_last {
                self.cx.io.mark(site!("replica.refilled"));
                tracing::info!(bucket = bucket_id, last = from - 1, "repaired the replica");
                handle.log.reset_tickets();
                return Ok(whole);
            }
        }
    }

    pub(super) async fn fetch_tail(&self, bucket_id: u16, from: u64) -> Option<LogTail> {
        for node in self.replicas.other_voters(bucket_id) {
            let reply = self.peers.calls.call(node, Rpc::Refill { bucket_id, from }).await;
            if let Some(Rpc::Refilled(Some(refill))) = reply {
                return Some(refill);
            }
        }
        None
    }

    /// Returns entries from index `from` on, if a quorum confirms that this node leads.
    pub(crate) async fn tail_for_peer(&self, bucket_id: u16, from: u64) -> Option<LogTail> {
        let handle = self.replicas.active(bucket_id)?;
        let confirmed = self.cx.io.timeout(CALL_TIMEOUT, handle.catch_up()).await;
        confirmed.filter(|is_known| *is_known)?;
        let (tell, told) = oneshot::channel();
        handle.with_inbox(|inbox| inbox.tail_requests.push(tell));
        let UnappliedEntries { term, committed, entries: open } =
            self.cx.io.timeout(CALL_TIMEOUT, told).await?.ok()?;
        // A reply can end at any entry. This knob lets the simulator end a long reply just before the commit index,
        // which is otherwise rare.
        let is_short =
            from + 8 < committed && self.cx.io.knob(site!("replica.whole_piece"), 1, 0) == 0;
        let end = committed + u64::from(!is_short);
        let mut entries = match from <= committed {
            true => match handle.log.fetch(from, end, FETCH_BYTES.get()).await {
                Ok(entries) => entries,
                Err(error) => {
                    if handle.set_read_error(&error.to_string()) {
                        tracing::warn!(bucket = handle.log.bucket_id(), %error, "failed to read entries for another replica, which cannot catch up from this node until they are repaired from a third node. Check the disk and `sierradb cluster status`");
                    }
                    handle.with_inbox(|inbox| inbox.is_unreadable = true);
                    return None;
                }
            },
            false => Vec::new(),
        };
        let next = entries.last().map_or(from, |last| last.index + 1);
        let is_last = next > committed;
        if is_last {
            entries.extend(open.into_iter().filter(|entry| entry.index >= next));
        }
        let entries = entries.into_iter().map(|it| (it.index, it.term, it.into_frame())).collect();
        Some(LogTail { term, committed, entries, is_last })
    }
}
