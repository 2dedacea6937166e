//! An object store in memory, with delays, lost replies and outages, and an independent reader of the backup in it.
//!
//! After every change, the store checks that both catalogs list only existing pieces. That covers a kill at any point.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use sierradb_io::{Io, Object, ObjectError, ObjectFut, Objects, Precondition, Prng, Revision};
use xxhash_rust::xxh3::xxh3_64;

use super::catalog::{MAIN, SPARE};
use super::reference::HEADER_LEN;
use crate::reader::compacted;
use crate::roles::files::{DirView, TextFields, decode, parse_numbers};
use crate::roles::{pick, to_usize};

/// The error of a request during an outage.
pub(super) const OUTAGE: &str = "the object store is down";

#[derive(Debug, Default)]
pub(super) struct StoreState {
    pub(super) objects: BTreeMap<String, Bytes>,
    /// The number of requests until an outage begins. The last one takes effect, but gets no reply.
    pub(super) requests_left: Option<u64>,
    pub(super) ignores_preconditions: bool,
    pub(super) is_versioned: bool,
    /// The objects that the simulator has deleted.
    pub(super) lost: BTreeSet<String>,
    /// The first breach of an invariant.
    pub(super) violation: Option<String>,
    pub(super) seed: u64,
}

#[derive(Debug, Clone, Default)]
pub(super) struct ObjectStore(Arc<Mutex<StoreState>>);

/// The connection of one process.
#[derive(Debug)]
struct Connection {
    io: Io,
    store: ObjectStore,
}

impl ObjectStore {
    pub(super) fn state(&self) -> MutexGuard<'_, StoreState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn connect(&self, io: &Io) -> Arc<dyn Objects> {
        Arc::new(Connection { io: io.clone(), store: self.clone() })
    }
}

impl StoreState {
    fn fields(&self, key: &str) -> TextFields {
        self.objects.get(key).and_then(|it| decode(it)).unwrap_or_default()
    }

    /// Returns the keys of both copies of the piece list that a catalog names, if it names one.
    pub(super) fn list_keys(&self, catalog: &str) -> Vec<String> {
        let name = parse_numbers(&self.fields(catalog), "list");
        let Some(&[epoch, id, _]) = name.as_deref() else { return Vec::new() };
        (0..2).map(|copy| format!("buckets/lists/{copy}-{epoch}-{id:016x}.list")).collect()
    }

    /// Returns the keys of the pieces that a catalog lists, by bucket and segment.
    pub(super) fn listed_keys(&self, catalog: &str) -> BTreeMap<(u16, u64), Vec<String>> {
        let sources = self.list_keys(catalog).into_iter().chain([catalog.to_owned()]);
        let fields: TextFields = sources.flat_map(|it| self.fields(&it)).collect();
        let segment = |key: &String| {
            let (bucket, number) = key.strip_prefix("pieces.")?.split_once('.')?;
            let name = |[epoch, id, ..]: &[u64; 5]| {
                format!("buckets/{bucket:0>5}/{number:0>10}-{epoch}-{id:016x}.seg")
            };
            let names = parse_numbers(&fields, key)?.as_chunks().0.iter().map(name).collect();
            Some(((bucket.parse().ok()?, number.parse().ok()?), names))
        };
        fields.keys().filter_map(segment).collect()
    }

    /// Writes the backup into `dir`, as catalogs and plain segment files.
    pub(super) fn unpack_into(&self, dir: &DirView) {
        dir.remove_files();
        for (name, bytes) in [MAIN, SPARE].iter().filter_map(|it| self.objects.get_key_value(*it)) {
            dir.write_file(name, bytes);
        }
        for (segment, keys) in self.listed_keys(MAIN) {
            let mut file = Vec::new();
            for piece in keys.iter().map_while(|key| compacted::decompress(self.objects.get(key)?))
            {
                file.extend_from_slice(piece.split_at(file.len().min(to_usize(HEADER_LEN))).1);
            }
            dir.write_file(dir.segment_path(segment), &file);
        }
    }

    fn epoch(&self) -> Option<u64> {
        decode(self.objects.get(MAIN)?)?.get("epoch")?.parse().ok()
    }

    fn put(&mut self, key: &str, bytes: &Bytes, precondition: &Precondition) -> Option<Revision> {
        let holds = match precondition {
            Precondition::Any => true,
            Precondition::Absent => !self.objects.contains_key(key),
            Precondition::Matches(tag) => self.objects.get(key).map(etag_of).as_ref() == Some(tag),
        };
        (holds || self.ignores_preconditions).then(|| {
            let epoch = self.epoch();
            self.objects.insert(key.to_owned(), bytes.clone());
            if self.epoch() < epoch {
                self.violation
                    .get_or_insert_with(|| "a superseded run wrote the catalog".to_owned());
            }
            self.check_pieces_exist();
            Revision { tag: etag_of(bytes), is_versioned: self.is_versioned }
        })
    }

    fn check_pieces_exist(&mut self) {
        let needed = |it| self.listed_keys(it).into_values().flatten().chain(self.list_keys(it));
        let mut keys = [MAIN, SPARE].map(needed).into_iter().flatten();
        if let Some(key) = keys.find(|it| !self.objects.contains_key(it) && !self.lost.contains(it))
        {
            self.violation.get_or_insert(format!("a catalog lists {key}, which does not exist"));
        }
    }

    fn next_rng(&mut self) -> Prng {
        self.seed = self.seed.wrapping_add(1);
        Prng::new(self.seed)
    }
}

fn etag_of(bytes: &Bytes) -> String {
    format!("{:x}", xxh3_64(bytes))
}

impl Connection {
    /// Performs a request after a delay. Sometimes its reply is lost, and it is performed again.
    fn request<'a, T: Send>(
        &'a self,
        perform: impl Fn(&mut StoreState) -> T + Send + 'a,
    ) -> ObjectFut<'a, T> {
        Box::pin(async move {
            loop {
                let mut rng = self.store.state().next_rng();
                self.io.sleep(Duration::from_millis(pick(&mut rng, &[0, 1, 1, 1, 2, 3, 20]))).await;
                let mut stored = self.store.state();
                let reply = (stored.requests_left != Some(0)).then(|| perform(&mut stored));
                stored.requests_left = stored.requests_left.map(|it| it.saturating_sub(1));
                let reply = reply.filter(|_| stored.requests_left != Some(0));
                if reply.is_none() || rng.chance(15, 16) {
                    return reply.ok_or_else(|| ObjectError(OUTAGE.to_owned()));
                }
            }
        })
    }
}

impl Objects for Connection {
    fn get<'a>(&'a self, key: &'a str, range: Option<Range<u64>>) -> ObjectFut<'a, Option<Object>> {
        let Range { start, end } = range.unwrap_or(0..u64::MAX);
        self.request(move |stored| {
            let all = stored.objects.get(key)?;
            let [start, end] = [start, end].map(|it| to_usize(it.min(all.len() as u64)));
            Some(Object { bytes: all.slice(start..end), tag: etag_of(all) })
        })
    }

    fn put<'a>(
        &'a self,
        key: &'a str,
        bytes: Bytes,
        precondition: Precondition,
    ) -> ObjectFut<'a, Option<Revision>> {
        self.request(move |stored| stored.put(key, &bytes, &precondition))
    }

    fn list<'a>(&'a self, folder: &'a str, limit: usize) -> ObjectFut<'a, Vec<(String, u64)>> {
        self.request(move |stored| {
            let found = stored.objects.iter().filter(|(key, _)| key.starts_with(folder));
            found.take(limit).map(|(key, bytes)| (key.clone(), bytes.len() as u64)).collect()
        })
    }

    fn delete<'a>(&'a self, key: &'a str) -> ObjectFut<'a, ()> {
        self.request(move |stored| {
            if stored.objects.remove(key).is_some() {
                stored.check_pieces_exist();
            }
        })
    }
}
