//! The checker `index-scan` for files: index files, runs and secondary indexes must say what their segments say.
//!
//! `sierradb verify` rebuilds these files with the code that wrote them, and a read touches few of their entries. Here,
//! the entries are derived from the frames alone. A corrupt or stale file is skipped, because the store ignores it too.

use std::collections::{BTreeMap, BTreeSet};

use sierradb_io::sim::SimHost;
use sierradb_protocol::id::default_partition_key;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed, xxh3_128};

use super::{BucketFiles, LogReader, StoredFrame, le32, read_file, read_le, read_varint, to_usize};
use crate::disks::DIR;
use crate::history::SeenEvent;
use crate::oracle::quorum::DurableFiles;
use crate::violation::{CheckResult, Violation};

/// The tag of a section, and the length of its entries.
type Section = (u64, usize);

const EVENTS: Section = (1, 8);
const STREAMS: Section = (2, 32);
const STREAM_POSTINGS: Section = (3, 1);
const PARTITION_POSTINGS: Section = (4, 1);
const POSITIONS: Section = (5, 24);
const PARTITIONS: Section = (8, 24);
const FENCES: Section = (9, 4);
const FOOTER: Section = (10, 1);
const RUN_EVENTS: Section = (11, 10);
const RUN_STREAMS: Section = (12, 34);
const POSTINGS: Section = (14, 13);
const ROWS: Section = (15, 505);
const DIRECTORY: Section = (16, 1);

const PAGE_LEN: usize = 4_096;
const CHUNK_ROWS: u64 = 284;

/// Turns the hash seed into the seed of check words.
const SECOND_HASH: u64 = 0x6a09_e667_f3bc_c908;

/// The error describes the first difference.
type CompareResult = Result<(), String>;

/// Compares the index files on `host` with its logs, and calls `count` with the kind of each compared file.
///
/// # Errors
/// Fails if an intact and current file differs from its segments.
pub fn check(host: &SimHost, count: &mut dyn FnMut(&'static str)) -> CheckResult {
    let (mut buckets, prefix) = (BTreeMap::new(), format!("{DIR}/buckets/"));
    for (path, _) in host.files() {
        let path = path.to_string_lossy();
        let compared = path.strip_prefix(&prefix).and_then(|it| {
            let (bucket, name) = it.split_once('/')?;
            let bucket = bucket.parse().ok()?;
            let image = DurableFiles::new(host, DIR, bucket);
            let segments = buckets.entry(bucket).or_insert_with(|| read_segments(&image, bucket));
            compare(&image, name, segments)
        });
        let Some((kind, compared)) = compared else { continue };
        count(kind);
        compared.map_err(|why| {
            let detail = format!("{path} on host {}: {why}", host.config().host);
            Violation::new("index-scan", "file", detail)
        })?;
    }
    Ok(())
}

fn compare(
    image: &impl BucketFiles,
    name: &str,
    all: &BTreeMap<u64, Segment>,
) -> Option<(&'static str, CompareResult)> {
    let (span, extension) = name.split_once('.').filter(|it| matches!(it.1, "idx" | "sdx"))?;
    let (first, last) = span.split_once('-').unwrap_or((span, span));
    let (first, last): (u64, u64) = (first.parse().ok()?, last.parse().ok()?);
    let segments: Vec<_> = (first..=last).map(|it| all.get(&it)).collect::<Option<_>>()?;
    if let ("idx", [segment]) = (extension, segments.as_slice()) {
        return Some(("indexes: files", segment.compare()));
    }
    let file = PagedFile::read(image, name, (segments.len() as u64) << 40 | first)?;
    let (footer, footers) = (file.bytes(FOOTER), segments.iter().map(|it| &it.footer));
    if extension == "idx" {
        let origin = xxh3_64(&footers.flatten().copied().collect::<Vec<_>>());
        return (read_le::<8>(&footer, 16) == origin)
            .then(|| ("indexes: runs", compare_run(&file, &segments)));
    }
    let identity = footers.flat_map(|it| {
        let field = |at| read_le::<8>(it, at);
        [field(24), field(40), field(72), read_le::<4>(it, 96), field(104), field(112)]
    });
    let identity = xxh3_128(&identity.flat_map(u64::to_le_bytes).collect::<Vec<_>>());
    (footer.get(10..26)? == identity.to_le_bytes())
        .then(|| ("indexes: secondary", compare_secondary(&file, &segments)))
}

/// A file whose pages all have valid checksums.
struct PagedFile(Vec<u8>);

impl PagedFile {
    fn read(image: &impl BucketFiles, name: &str, owner: u64) -> Option<Self> {
        let bytes = read_file(image, name)?;
        let is_intact = (0_u32..).zip(bytes.chunks(PAGE_LEN)).all(|(number, page)| {
            let parts = [
                &owner.to_le_bytes(),
                &number.to_le_bytes()[..],
                page.get(4..).unwrap_or_default(),
            ];
            parts.into_iter().fold(0, crc32c::crc32c_append) == le32(page, 0)
        });
        is_intact.then_some(Self(bytes))
    }

    /// Returns the used part of each page of a section.
    fn pages(&self, (tag, len): Section) -> impl Iterator<Item = &[u8]> {
        let pages = self.0.chunks(PAGE_LEN).filter(move |it| read_le::<1>(it, 4) == tag);
        pages.filter_map(move |it| it.get(8..8 + len * to_usize(read_le::<2>(it, 6))))
    }

    fn entries(&self, section: Section) -> impl Iterator<Item = &[u8]> {
        self.pages(section).flat_map(move |it| it.chunks(section.1))
    }

    fn bytes(&self, section: Section) -> Vec<u8> {
        self.pages(section).collect::<Vec<_>>().concat()
    }

    /// Compares the fences with the first hash on each page of `sections`, followed by `rest`.
    fn compare_fences(
        &self,
        sections: [Section; 2],
        rest: impl Iterator<Item = u64>,
    ) -> CompareResult {
        let firsts =
            sections.into_iter().flat_map(|it| self.pages(it)).map(|it| read_le::<4>(it, 4));
        let found = self.entries(FENCES).map(|it| read_le::<4>(it, 0));
        compare_items("fences", found, firsts.chain(rest))
    }
}

/// A sealed segment and its index file.
struct Segment {
    frames: Vec<StoredFrame>,
    last_index: u64,
    index: PagedFile,
    footer: Vec<u8>,
}

/// Reads the intact segments that have an intact index, which was built from intact frames.
fn read_segments(image: &impl BucketFiles, bucket: u16) -> BTreeMap<u64, Segment> {
    let (mut reader, mut read) = (LogReader::new(bucket), BTreeMap::<_, (Vec<_>, _)>::new());
    while let Ok(frame) = reader.next_frame(image) {
        let (frames, end) = read.entry(frame.segment).or_default();
        *end = (reader.position().1, reader.chain_checksum());
        frames.push(frame);
    }
    let indexed = read.into_iter().filter_map(|(number, (frames, (last_index, chain)))| {
        let index = PagedFile::read(image, &format!("{number:010}.idx"), number)?;
        let footer = index.bytes(FOOTER);
        let is_current = le32(&footer, 96) == chain && read_le::<8>(&footer, 104) != 0;
        is_current.then_some((number, Segment { frames, last_index, index, footer }))
    });
    indexed.collect()
}

impl Segment {
    /// Returns each event with the offset of its frame, in units of 8 bytes.
    fn events(&self) -> impl Iterator<Item = (u64, &SeenEvent)> {
        self.frames.iter().flat_map(|it| std::iter::repeat(it.offset / 8).zip(&it.events))
    }

    fn seed(&self) -> u64 {
        read_le::<8>(&self.footer, 24)
    }

    fn term_hash(&self, kind: u8, partition: u16, value: &[u8]) -> u64 {
        xxh3_64_with_seed(&[&[kind], &partition.to_le_bytes()[..], value].concat(), self.seed())
    }

    fn event_entries(&self, offset_bits: u64) -> impl Iterator<Item = u64> {
        self.events().map(move |(offset, it)| {
            let hash = xxh3_64_with_seed(&[&[1], &it.id.to_be_bytes()[..]].concat(), self.seed());
            hash >> offset_bits << offset_bits | offset
        })
    }

    /// The id time ranges must hold the time of each version 7 id once, and must begin and end at such times.
    fn compare_id_times(&self) -> CompareResult {
        let ids = self.events().map(|(_, it)| it.id).filter(|id| (id >> 76) % 16 == 7);
        let times: BTreeSet<u64> = ids.filter_map(|id| u64::try_from(id >> 80).ok()).collect();
        let ranges = (0..to_usize(read_le::<4>(&self.footer, 304)))
            .map(|nth| [308, 316].map(|at| read_le::<8>(&self.footer, at + 16 * nth)));
        if !ranges.clone().all(|it| it.is_sorted() && it.iter().all(|end| times.contains(end))) {
            return Err(format!("the id time ranges {:?} end at no id", Vec::from_iter(ranges)));
        }
        let found = ranges.flat_map(|[first, last]| times.range(first..=last));
        compare_items("id times", found, &times)
    }

    fn compare(&self) -> CompareResult {
        self.compare_id_times()?;
        let (index, first_index) = (&self.index, self.last_index + 1 - self.frames.len() as u64);
        let times =
            || self.frames.iter().filter(|it| !it.events.is_empty()).map(|it| it.append_time_ns);
        let (oldest, newest) = (times().min().unwrap_or(0), times().max().unwrap_or(0));
        let (term, len) = self.frames.last().map_or((0, 0), |it| (it.term, it.offset + it.len));
        let (events, frames) = (self.events().count() as u64, self.frames.len() as u64);
        let fields = [first_index, self.last_index, term, oldest, newest, len, events, frames];
        let found = (32..96).step_by(8).map(|at| read_le::<8>(&self.footer, at));
        compare_items("footer", found, fields)?;

        let events: BTreeSet<_> = self.event_entries(read_le::<1>(&self.footer, 12)).collect();
        compare_items("events", index.entries(EVENTS).map(|it| read_le::<8>(it, 0)), events)?;

        let (mut streams, mut partitions) = (BTreeMap::new(), BTreeMap::new());
        for (offset, event) in self.events() {
            let name = [&event.partition.to_le_bytes(), &*event.stream].concat();
            let [hash, second] =
                [0, SECOND_HASH].map(|it| xxh3_64_with_seed(&name, self.seed() ^ it));
            let check =
                (xxh3_64_with_seed(&event.partition_key.to_be_bytes(), second) >> 32).max(1);
            streams.entry(hash).or_insert((event.version, check, Vec::new())).2.push(offset);
            let entry = partitions.entry(u64::from(event.partition));
            entry.or_insert((event.sequence, Vec::new())).1.push(offset);
        }
        let lists = index.bytes(STREAM_POSTINGS);
        let stream = |it| {
            let postings = decode_postings(&lists, it, [16, 20, 24]);
            (read_le::<8>(it, 0), (read_le::<8>(it, 8), read_le::<4>(it, 28), postings))
        };
        compare_items("streams", index.entries(STREAMS).map(stream), streams)?;
        let lists = index.bytes(PARTITION_POSTINGS);
        let partition = |it| {
            (read_le::<2>(it, 0), (read_le::<8>(it, 8), decode_postings(&lists, it, [4, 16, 20])))
        };
        compare_items("partitions", index.entries(PARTITIONS).map(partition), partitions)?;

        let mut term = 0;
        let sampled = (0..)
            .zip(&self.frames)
            .filter(|(nth, it)| std::mem::replace(&mut term, it.term) != it.term || nth % 64 == 0);
        let positions =
            index.entries(POSITIONS).map(|it| [0, 8, 16].map(|at| read_le::<8>(it, at)));
        let expected = sampled.map(|(nth, it)| [first_index + nth, it.term, it.offset]);
        compare_items("log positions", positions, expected)?;
        let firsts = index.pages(POSITIONS).map(|it| read_le::<8>(it, 0) - first_index);
        index.compare_fences([EVENTS, STREAMS], firsts)
    }
}

/// Decodes the postings of `entry`, whose count, start and first offset are at `fields`. Stops at a wrong skip entry.
fn decode_postings(lists: &[u8], entry: &[u8], fields: [usize; 3]) -> Vec<u64> {
    let [count, start, mut offset] = fields.map(|at| read_le::<4>(entry, at));
    let deltas =
        lists.get(to_usize(start + count.saturating_sub(1) / 128 * 8)..).unwrap_or_default();
    let (mut rest, first) = (deltas, offset);
    let later = (1..count).map_while(|nth| {
        offset += read_varint(&mut rest)?;
        let skip = offset | ((deltas.len() - rest.len()) as u64) << 32;
        (nth % 128 != 0 || read_le::<8>(lists, to_usize(start + nth / 128 * 8 - 8)) == skip)
            .then_some(offset)
    });
    std::iter::once(first).chain(later).collect()
}

fn compare_run(file: &PagedFile, segments: &[&Segment]) -> CompareResult {
    let (mut events, mut streams) = (BTreeSet::new(), BTreeSet::new());
    let offset_bits = read_le::<1>(&file.bytes(FOOTER), 12);
    for (nth, segment) in (0..).zip(segments) {
        events.extend(segment.event_entries(offset_bits).map(|it| (it, nth)));
        let entries = segment.index.entries(STREAMS);
        streams.extend(entries.map(|it| (read_le::<8>(it, 0), nth, it.get(8..32))));
    }
    let found = file.entries(RUN_EVENTS).map(|it| (read_le::<8>(it, 0), read_le::<2>(it, 8)));
    compare_items("events", found, events)?;
    let entries = file.entries(RUN_STREAMS);
    let found = entries.map(|it| (read_le::<8>(it, 0), read_le::<2>(it, 32), it.get(8..32)));
    compare_items("streams", found, streams)?;
    file.compare_fences([RUN_EVENTS, RUN_STREAMS], std::iter::empty())
}

fn compare_secondary(file: &PagedFile, segments: &[&Segment]) -> CompareResult {
    let (mut terms, mut redacted, mut ranges) = (BTreeSet::new(), BTreeSet::new(), BTreeMap::new());
    for (segment, frame) in segments.iter().flat_map(|it| std::iter::repeat(it).zip(&it.frames)) {
        let is_default =
            |it: &SeenEvent| default_partition_key(&it.stream).as_u128() == it.partition_key;
        let has_key = !frame.events.iter().all(is_default);
        for event @ &SeenEvent { partition, sequence, .. } in &frame.events {
            let tags = event.tags.iter().map(|it| segment.term_hash(5, partition, it));
            let key = has_key
                .then(|| segment.term_hash(6, partition, &event.partition_key.to_be_bytes()));
            terms.extend(tags.chain(key).map(|it| (it >> 16, sequence)));
            redacted.extend(event.is_erased.then_some(sequence));
            ranges.entry(u64::from(partition)).or_insert(sequence..sequence).end += 1;
        }
    }
    let postings = file.entries(POSTINGS).flat_map(|it| {
        let [hash, last] = [0, 6].map(|at| read_le::<6>(it, at).swap_bytes() >> 16);
        std::iter::repeat(hash).zip((last + 1).saturating_sub(read_le::<1>(it, 12))..=last)
    });
    // The log no longer says which tags a redacted event had.
    let found = postings.filter(|it| terms.contains(it) || !redacted.contains(&it.1));
    compare_items("postings", found, terms.iter().copied())?;

    let directory = file.bytes(DIRECTORY);
    let mut rest = directory.as_slice();
    let [names, categories, partitions, fences, id_ranges] = [5, 5, 22, 12, 56].map(|len| {
        let list = rest.split_off(..4 + len * to_usize(read_le::<4>(rest, 0)));
        list.and_then(|it| it.get(4..)).unwrap_or_default().chunks(len)
    });
    let expected = file.pages(POSTINGS).filter_map(|it| it.last_chunk::<13>()?.get(..12));
    compare_items("fences", fences, expected)?;
    let found = partitions
        .clone()
        .map(|it| (read_le::<2>(it, 0), read_le::<8>(it, 2)..read_le::<8>(it, 10)));
    compare_items("partitions", found, ranges)?;

    let [segment] = segments else { return Ok(()) };
    let chunks: Vec<_> = file.entries(ROWS).collect();
    let events: Vec<_> = segment.events().collect();
    let found = events.iter().map(|(_, event)| {
        let covered =
            partitions.clone().find(|it| read_le::<2>(it, 0) == u64::from(event.partition))?;
        let nth = event.sequence - read_le::<8>(covered, 2);
        let chunk = chunks.get(to_usize(read_le::<4>(covered, 18) + nth / CHUNK_ROWS))?;
        let bit = nth % CHUNK_ROWS * 14;
        let row = read_le::<4>(chunk, to_usize(bit / 8)) >> (bit % 8);
        (read_le::<8>(chunk, 497) >= event.timestamp_ns).then_some([row % 256, row / 256 % 64])
    });
    let expected = segment.events().map(|(_, event)| {
        let id = indexed_id(event);
        let category = id.get(..id.iter().position(|it| b"-:/{".contains(it)).unwrap_or(0))?;
        Some([(3, &*event.name, &names, 256), (4, category, &categories, 64)].map(
            |(kind, value, codes, count)| {
                let hash = segment.term_hash(kind, 0, value) >> 32;
                let code = codes.clone().find(|it| read_le::<4>(it, 0) == hash);
                code.map_or(hash % count, |it| read_le::<1>(it, 4))
            },
        ))
    });
    compare_items("rows", found.clone(), expected)?;

    for ((_, event), [_, category]) in events.iter().zip(found.flatten()) {
        let key: [u8; 24] =
            std::array::from_fn(|at| indexed_id(event).get(at).copied().unwrap_or(0));
        let covers = |range: &[u8]| {
            (range.get(..24)..=range.get(24..48)).contains(&Some(key.as_slice()))
                && (read_le::<8>(range, 48) >> category) & 1 == 1
        };
        // A file of version 1 has no ranges.
        if id_ranges.len() > 0 && !id_ranges.clone().any(covers) {
            return Err(format!("no id range has {:?} with its category", event.stream));
        }
    }
    Ok(())
}

/// Returns the stream id of `event`, which under a tenant's key leaves out the tenant.
fn indexed_id(event: &SeenEvent) -> &[u8] {
    let is_tenant = event.partition_key.to_be_bytes().starts_with(b"tnnt");
    let local = event.stream.splitn(2, |it| *it == b'/').nth(1).filter(|_| is_tenant);
    local.unwrap_or(&event.stream)
}

fn compare_items<T: PartialEq + std::fmt::Debug>(
    what: &str,
    found: impl Iterator<Item = T>,
    expected: impl IntoIterator<Item = T>,
) -> CompareResult {
    let pairs = found.map(Some).chain([None]).zip(expected.into_iter().map(Some).chain([None]));
    let difference = pairs.enumerate().find(|(_, (found, expected))| found != expected);
    difference.map_or(Ok(()), |(nth, (found, expected))| {
        Err(format!("entry {nth} of the {what} is {found:?}, but the log gives {expected:?}"))
    })
}
