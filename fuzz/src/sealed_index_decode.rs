//! Fuzzes lookups in corrupt and forged index files of sealed segments.

use std::collections::BTreeMap;
use std::path::Path;

use sierradb::codecs::{
    IndexAnswers, IndexQuestions, ask_index, ask_run, ask_secondary, seal_index,
};
use sierradb_io::sim::{SimConfig, Yields, run_with};
use uuid::Uuid;

/// Bytes of a page.
const PAGE_LEN: usize = 4096;
/// Bytes of its checksum.
const CHECKSUM_LEN: usize = 4;
/// Bytes of a sector that can lose its write.
const SECTOR_LEN: usize = 512;
/// Pages of a file made up; what follows them is ignored.
const MAX_PAGES: usize = 24;
/// An index as the store wrote it, packed.
const REAL: &[u8] = include_bytes!("../corpus/sealed_index_decode/real");
/// Some events of [`REAL`], and one that is not there.
const EVENTS: [u128; 7] = [1, 2, 3, 40, 150, 299, 9_999];
/// Streams of [`REAL`], each in the partition that has it and in one that does not.
const STREAMS: [(u16, &str); 6] = [(0, "a"), (1, "a"), (0, "b"), (1, "b"), (0, "e"), (1, "e")];

/// Takes the first byte as a choice. 0: the others are damage to a real index. Else they are the pages of a file whose
/// checksums hold, whatever it says: each page its length (two bytes) and that many bytes behind the checksum.
/// With 2 that file is a run, with 3 a secondary index, else the index of one segment.
///
/// # Panics
///
/// If a damaged index gives an answer that is neither a refusal nor the right one.
pub fn sealed_index_decode(bytes: &[u8]) {
    match bytes.split_first() {
        None => {}
        Some((0, damage)) => {
            let real = unpack(REAL.split_first().map_or(&[], |(_, pages)| pages));
            let mut damaged = real.clone();
            do_damage(&mut damaged, damage);
            let [right, found] = ask([real, damaged]);
            assert!(right.is_sound && right.answers.iter().all(Option::is_some), "{right:?}");
            for (found, right) in found.answers.iter().zip(&right.answers) {
                assert!(found.is_none() || found == right, "{found:?} instead of {right:?}");
            }
        }
        Some((2, pages)) => drop(ask_as_run(pages)),
        Some((3, pages)) => drop(ask_as_secondary(pages)),
        Some((_, pages)) => drop(ask([unpack(pages)])),
    }
}

/// Packs an index file: no zeros behind what a page holds, no checksums.
pub fn pack_index(file: &[u8]) -> Vec<u8> {
    let mut packed = vec![1];
    for page in file.chunks(PAGE_LEN) {
        let content = page.get(CHECKSUM_LEN..).unwrap_or_default();
        let len = content.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        packed.extend(u16::try_from(len).unwrap_or(u16::MAX).to_le_bytes());
        packed.extend(content.iter().take(len));
    }
    packed
}

fn unpack(mut packed: &[u8]) -> Vec<u8> {
    let mut file = Vec::new();
    while let Some((len, rest)) = packed.split_first_chunk::<2>()
        && file.len() < MAX_PAGES * PAGE_LEN
    {
        let len = usize::from(u16::from_le_bytes(*len)).min(PAGE_LEN - CHECKSUM_LEN);
        let (content, later) = rest.split_at(len.min(rest.len()));
        let end = file.len() + PAGE_LEN;
        file.extend([0; CHECKSUM_LEN]);
        file.extend(content);
        file.resize(end, 0);
        packed = later;
    }
    seal_index(&mut file);
    file
}

/// Per eight bytes a page is damaged: which, how, where, and up to 32 bits that flip. Each page once: its checksum
/// surely notices one such burst, but several may cancel each other out.
fn do_damage(file: &mut Vec<u8>, damage: &[u8]) {
    let original = file.clone();
    let pages = file.len() / PAGE_LEN;
    let mut damages = BTreeMap::new();
    for [page, how, low, high, flips @ ..] in damage.as_chunks::<8>().0 {
        let page = usize::from(*page) % pages.max(1);
        damages.entry(page).or_insert((how % 8, u16::from_le_bytes([*low, *high]), flips));
    }
    for (page, (how, at, flips)) in damages {
        let at = usize::from(at);
        let start = page * PAGE_LEN;
        let Some(bytes) = file.get_mut(start..start + PAGE_LEN) else { continue };
        match how {
            0 => {
                let sector = bytes.chunks_mut(SECTOR_LEN).nth(at % (PAGE_LEN / SECTOR_LEN));
                sector.into_iter().for_each(|sector| sector.fill(0));
            }
            1 => {
                let other = original.chunks(PAGE_LEN).nth(at % pages).unwrap_or_default();
                bytes.iter_mut().zip(other).for_each(|(to, from)| *to = *from);
            }
            2 => file.truncate(start + at % PAGE_LEN),
            _ => {
                let burst = bytes.iter_mut().skip(at % PAGE_LEN).zip(flips);
                burst.for_each(|(byte, flip)| *byte ^= flip);
            }
        }
    }
}

/// Asks all files the same.
fn ask<const N: usize>(files: [Vec<u8>; N]) -> [IndexAnswers; N] {
    let config = SimConfig { yields: Yields::Never, ..SimConfig::default() };
    run_with(1, config, |host| async move {
        let io = host.boot();
        let event_ids = EVENTS.map(Uuid::from_u128);
        let questions = IndexQuestions { event_ids: &event_ids, streams: &STREAMS };
        let mut answers = [const { IndexAnswers { answers: Vec::new(), is_sound: false } }; N];
        for (file, answers) in files.iter().zip(&mut answers) {
            host.put_file("/1.idx", file);
            *answers = ask_index(&io, Path::new("/1.idx"), questions).await;
        }
        answers
    })
}

fn ask_as_run(pages: &[u8]) -> Option<usize> {
    let config = SimConfig { yields: Yields::Never, ..SimConfig::default() };
    run_with(
        1,
        config,
        |host| async move { ask_run(&host.boot(), Path::new("/"), unpack(pages)).await },
    )
}

fn ask_as_secondary(pages: &[u8]) -> Option<usize> {
    let config = SimConfig { yields: Yields::Never, ..SimConfig::default() };
    run_with(1, config, |host| async move {
        ask_secondary(&host.boot(), Path::new("/"), unpack(pages)).await
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_secondary_index_of_the_corpus_gets_past_every_check() {
        let file = include_bytes!("../corpus/sealed_index_decode/secondary");
        assert!(super::ask_as_secondary(&file[1..]).unwrap() >= 4);
    }

    #[test]
    fn the_run_of_the_corpus_gets_past_every_check() {
        let run = include_bytes!("../corpus/sealed_index_decode/run");
        assert!(super::ask_as_run(&run[1..]).unwrap() > 30);
    }
}
