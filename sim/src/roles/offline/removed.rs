//! Tests the offline tools on directories with erased or trimmed events. The store redacts and compacts such segments
//! in the background, so their exact bytes cannot be predicted.

use std::collections::BTreeMap;
use std::time::Duration;

use sierradb::repair::LOST_EVENT_NAME;

use super::bench::Bench;
use super::check::{ensure, same, same_items, succeeds};
use super::directory::{Directory, PAGE, number, segment_file};
use super::formats::{Log, Sizes, flip, has_removals};
use super::node::Record;
use super::repair::{self, Operator};
use super::{database, recover, verify};
use crate::history::Seen;
use crate::oracle::erased;
use crate::oracle::removals::Removals;
use crate::violation::Checked;

/// How long to keep a database open so that it can overwrite the content of its erased events.
const REDACTION_TIME: Duration = Duration::from_secs(2);

/// Requires that a partition's events match its log after applying the erasures and trims.
pub(super) fn check_partition(log: &Log, sizes: Sizes, found: &[Seen], stored: &[Seen]) -> Checked {
    // If a repair replaced an internal log record with a placeholder, the model cannot tell which events are erased or
    // trimmed.
    let is_exact = log.notes().all(|it| it.name != LOST_EVENT_NAME);
    let mut removals = Removals::new(sizes.buckets);
    for note in log.notes().filter(|it| is_exact && it.stream == "removals") {
        // If a repair knows the effect of a lost erase or restore record, it writes a replacement record whose one-byte
        // payload names only the partition.
        let is_blank = matches!(&*note.name, b"restored" | b"erased") && note.payload.len() == 1;
        match is_blank {
            true => removals.add_blank(log.bucket, note.id),
            false => removals.add(log.bucket, note)?,
        }
    }
    let shown = |event: &Seen| {
        let state = removals.state(event.position(), u64::MAX);
        if !is_exact && (event.is_removable() || event.name == LOST_EVENT_NAME) {
            return found
                .iter()
                .find(|it| **it == *event || **it == event.clone().erased())
                .cloned();
        }
        let event = if state.is_erased { event.clone().erased() } else { event.clone() };
        (!state.is_trimmed()).then_some(event)
    };
    same_items("read-back/events", found, &stored.iter().filter_map(shown).collect::<Vec<_>>())
}

/// Corrupts and repairs one frame or compressed block. All events outside it must be unchanged, and erased events must
/// stay erased.
pub(super) async fn drill(bench: &mut Bench, original: &Directory) -> Checked {
    let (logs, sizes) = (Log::read_all(original), Sizes::of(original));
    let Some(log) = logs.iter().find(|it| it.notes().any(|note| note.stream == "removals")) else {
        return Ok(());
    };
    // Corrupt only a frame that a later frame's `commit_hint` records as committed. Otherwise the corruption could be
    // mistaken for a torn write.
    let committed = log.frames.iter().map(|it| it.commit_hint).max().unwrap_or(0);
    let Some(victim) = bench.draw.pick(&log.frames).filter(|it| it.index <= committed) else {
        return Ok(());
    };
    let (name, mut copy) = (segment_file(log.bucket, victim.segment, "seg"), original.clone());
    let is_compacted = original.is_compacted(&name);
    let (start, end) = if is_compacted {
        (PAGE, number(original.bytes(&name), 16, 8))
    } else {
        (victim.offset, victim.end())
    };
    let at = bench.draw.between(start, end - 1);
    bench.actions.push(format!("invert byte {at} of {name}, compacted: {is_compacted}"));
    copy.edit(&name, |file| (0..8).for_each(|bit| flip(file, at, bit)));
    bench.load(&copy);
    repair::finish(bench, &mut Operator::new(log.bucket, sizes, false)).await?;
    let repaired = Log::read_all(&bench.snapshot());
    let kept: BTreeMap<_, _> =
        repaired.iter().flat_map(Log::events).map(|it| (it.position(), it)).collect();
    let intact = log.frames.iter().filter(|it| {
        if is_compacted { it.segment != victim.segment } else { it.index != victim.index }
    });
    for event in intact.flat_map(|it| &it.events) {
        let found = kept.get(&event.position());
        let is_kept = found.is_some_and(|it| it.is_later_copy_of(event));
        ensure!(is_kept, "repair/removals", "{:?} became {found:?}", event.position());
    }
    verify::check_result(bench, "repair/removals", &repaired).await?;
    bench.count("offline-repairs-with-removals");
    database::read_back(bench, sizes, &repaired).await.map(drop)
}

/// Corrupts a redacted frame, and runs `recover` with an older copy in which the frame is not redacted. Checks that the
/// erased content does not remain in the result.
pub(super) async fn repair_from_older(
    bench: &mut Bench,
    own: &Directory,
    older: &Directory,
) -> Checked {
    let database_of = |it: &Directory| Record::read(it).map(|it| (it.database, it.incarnation));
    if !has_removals(own) || database_of(older) != database_of(own) {
        return Ok(());
    }
    let (mut victims, sizes) = (Vec::new(), Sizes::of(own));
    for (log, old) in Log::read_all(own).iter().zip(Log::read_all(older)) {
        let redacted = log
            .frames
            .iter()
            .zip(&old.frames)
            .filter(|(new, old)| new.header_crc == old.header_crc && new.events != old.events);
        victims.extend(redacted.map(|(it, _)| {
            (log.bucket, segment_file(log.bucket, it.segment, "seg"), it.end() - 1)
        }));
    }
    let Some((bucket, name, at)) = bench.draw.pick(&victims).filter(|it| !own.is_compacted(&it.1))
    else {
        return Ok(());
    };
    bench.actions.push(format!("recover byte {at} of {name} from an older copy"));
    let mut copy = own.clone();
    copy.edit(name, |file| flip(file, *at, 7));
    let others = recover::load(bench, &[copy, older.clone()]);
    // Tolerate a failure: the older copy may be corrupt, or have entries that were since replaced.
    if !recover::run(&bench.io, &others, true).await.is_ok_and(|it| it.is_complete(*bucket)) {
        return Ok(());
    }
    let database = succeeds("read-back/open", database::open(bench, sizes).await)?;
    bench.io.sleep(REDACTION_TIME).await;
    database.close().await;
    let result = bench.snapshot();
    let words = erased::words_in(Log::read(&result, *bucket).events());
    bench.count("offline-redacted-repairs");
    same("recover/erased-content", erased::find(result.bytes(name), &words), None)
}
