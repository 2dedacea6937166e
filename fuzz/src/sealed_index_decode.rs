//! Fuzzes lookups in corrupt and forged index files of sealed segments.

use std::collections::BTreeMap;
use std::path::Path;

use sierradb::fuzzing::{
    IndexAnswers, IndexQuestions, ask_index, ask_run, ask_secondary, seal_index,
};
use sierradb_io::sim::{SimConfig, YieldRate, run_with};
use uuid::Uuid;

const PAGE_LEN: usize = 4096;
/// The size of the checksum at the start of each page.
const CHECKSUM_LEN: usize = 4;
/// The sector size, which is the unit of a lost write.
const SECTOR_LEN: usize = 512;
/// The maximum number of pages in a forged file. The rest of the input is ignored.
const MAX_PAGES: usize = 24;
/// A real index file, in the form that `pack_index` produces.
const REAL: &[u8] = include_bytes!("../corpus/sealed_index_decode/real");
/// The event ids to look up: several that are in the index [`REAL`], and one that is missing from it.
const EVENTS: [u128; 7] = [1, 2, 3, 40, 150, 299, 9_999];
/// The `(partition, stream)` pairs to look up in [`REAL`]. Each stream is tried with the right and a wrong partition.
const STREAMS: [(u16, &str); 6] = [(0, "a"), (1, "a"), (0, "b"), (1, "b"), (0, "e"), (1, "e")];

/// Runs lookups on an index file that is built from the input. The first byte selects the mode.
///
/// In mode 0, the remaining bytes describe how to corrupt a real index. In all other modes they contain the pages of a
/// forged file, which are given valid checksums. Each page is a two-byte length followed by its content. The forged
/// file is read as a merged index in mode 2, as a secondary index in mode 3, and otherwise as the index of one segment.
///
/// # Panics
///
/// Panics if a lookup in a corrupt index returns a wrong result instead of an error.
pub fn sealed_index_decode(bytes: &[u8]) {
    match bytes.split_first() {
        None => {}
        Some((0, corruption)) => {
            let real = unpack(REAL.split_first().map_or(&[], |(_, pages)| pages));
            let mut corrupt = real.clone();
            corrupt_pages(&mut corrupt, corruption);
            let [right, found] = run_lookups([real, corrupt]);
            assert!(right.is_sound && right.answers.iter().all(Option::is_some), "{right:?}");
            for (found, right) in found.answers.iter().zip(&right.answers) {
                assert!(found.is_none() || found == right, "{found:?} instead of {right:?}");
            }
        }
        Some((2, pages)) => drop(query_as_run(pages)),
        Some((3, pages)) => drop(query_as_secondary(pages)),
        Some((_, pages)) => drop(run_lookups([unpack(pages)])),
    }
}

/// Converts an index file to a fuzz input by removing each page's checksum and trailing zeros.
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

/// Corrupts pages of `file`. Each eight bytes of `corruption` select a page, a kind of corruption, an offset and up to 32
/// adjacent bits to flip. A page is corrupted at most once, because its checksum always detects one 32-bit burst error
/// but might miss several.
fn corrupt_pages(file: &mut Vec<u8>, corruption: &[u8]) {
    let original = file.clone();
    let pages = file.len() / PAGE_LEN;
    let mut damages = BTreeMap::new();
    for [page, how, low, high, flips @ ..] in corruption.as_chunks::<8>().0 {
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

/// Looks up `EVENTS` and `STREAMS` in each index file, and returns the results per file.
fn run_lookups<const N: usize>(files: [Vec<u8>; N]) -> [IndexAnswers; N] {
    let config = SimConfig { yields: YieldRate::Never, ..SimConfig::default() };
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

fn query_as_run(pages: &[u8]) -> Option<usize> {
    let config = SimConfig { yields: YieldRate::Never, ..SimConfig::default() };
    run_with(
        1,
        config,
        |host| async move { ask_run(&host.boot(), Path::new("/"), unpack(pages)).await },
    )
}

fn query_as_secondary(pages: &[u8]) -> Option<usize> {
    let config = SimConfig { yields: YieldRate::Never, ..SimConfig::default() };
    run_with(1, config, |host| async move {
        ask_secondary(&host.boot(), Path::new("/"), unpack(pages)).await
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn secondary_index_in_the_corpus_passes_validation() {
        let file = include_bytes!("../corpus/sealed_index_decode/secondary");
        assert!(super::query_as_secondary(&file[1..]).unwrap() >= 4);
    }

    #[test]
    fn merged_index_in_the_corpus_passes_validation() {
        let run = include_bytes!("../corpus/sealed_index_decode/run");
        assert!(super::query_as_run(&run[1..]).unwrap() > 30);
    }
}
