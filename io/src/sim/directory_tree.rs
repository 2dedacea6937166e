//! Simulated directories: their current entries, their durable entries, and a journal of the unsynced changes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path};

use rustix::io::Errno;

use super::history::DiskEvent;
use super::inode::Inode;
use super::num::mix_seed;

/// The id of a file or directory. Ids are never reused on a disk.
pub(crate) type NodeId = u64;

pub(crate) const ROOT: NodeId = 0;

/// The visible and the durable entries of a directory.
#[derive(Debug, Default)]
pub(crate) struct Dir {
    pub(crate) current: BTreeMap<String, NodeId>,
    pub(crate) durable: BTreeMap<String, NodeId>,
}

#[derive(Debug)]
pub(crate) enum Node {
    File(Box<Inode>),
    Dir(Dir),
}

/// A parent directory and the name of an entry in it.
type EntryName = (NodeId, String);

/// An unsynced create, remove or rename.
#[derive(Debug)]
struct NameChange {
    seq: u64,
    unlinked: Option<EntryName>,
    linked: Option<EntryName>,
    node: NodeId,
}

impl NameChange {
    fn names(&self) -> impl Iterator<Item = &EntryName> {
        self.unlinked.iter().chain(self.linked.iter())
    }
}

#[derive(Debug)]
pub(crate) struct Tree {
    nodes: BTreeMap<NodeId, Node>,
    next: NodeId,
    journal: Vec<NameChange>,
    /// How often each path has been created, so that a recreated file gets a different random seed.
    create_counts: BTreeMap<u64, u64>,
    pub(crate) history: Vec<DiskEvent>,
}

impl Tree {
    pub(crate) fn new() -> Self {
        let nodes = BTreeMap::from([(ROOT, Node::Dir(Dir::default()))]);
        Self {
            nodes,
            next: ROOT + 1,
            journal: Vec::new(),
            create_counts: BTreeMap::new(),
            history: Vec::new(),
        }
    }

    pub(crate) fn file(&self, node: NodeId) -> Option<&Inode> {
        match self.nodes.get(&node) {
            Some(Node::File(file)) => Some(file),
            _ => None,
        }
    }

    pub(crate) fn file_mut(&mut self, node: NodeId) -> Option<&mut Inode> {
        match self.nodes.get_mut(&node) {
            Some(Node::File(file)) => Some(file),
            _ => None,
        }
    }

    pub(crate) fn files(&self) -> impl Iterator<Item = &Inode> {
        self.nodes.values().filter_map(|node| match node {
            Node::File(file) => Some(file.as_ref()),
            Node::Dir(_) => None,
        })
    }

    pub(crate) fn files_mut(&mut self) -> impl Iterator<Item = &mut Inode> {
        self.nodes.values_mut().filter_map(|node| match node {
            Node::File(file) => Some(file.as_mut()),
            Node::Dir(_) => None,
        })
    }

    pub(crate) fn dir(&self, node: NodeId) -> Option<&Dir> {
        match self.nodes.get(&node) {
            Some(Node::Dir(dir)) => Some(dir),
            _ => None,
        }
    }

    /// Resolves `path` through the visible directory entries.
    pub(crate) fn find(&self, path: &Path) -> Result<NodeId, Errno> {
        self.walk(path, |dir| &dir.current)
    }

    pub(crate) fn find_durable(&self, path: &Path) -> Result<NodeId, Errno> {
        self.walk(path, |dir| &dir.durable)
    }

    fn walk(
        &self,
        path: &Path,
        names: impl Fn(&Dir) -> &BTreeMap<String, NodeId>,
    ) -> Result<NodeId, Errno> {
        let mut trail = vec![ROOT];
        for component in path.components() {
            let at = trail.last().copied().unwrap_or(ROOT);
            match component {
                Component::Normal(name) => {
                    let dir = self.dir(at).ok_or(Errno::NOTDIR)?;
                    let name = name.to_str().ok_or(Errno::ILSEQ)?;
                    trail.push(*names(dir).get(name).ok_or(Errno::NOENT)?);
                }
                Component::ParentDir if trail.len() > 1 => {
                    trail.pop();
                }
                Component::ParentDir
                | Component::CurDir
                | Component::RootDir
                | Component::Prefix(_) => {}
            }
        }
        Ok(trail.last().copied().unwrap_or(ROOT))
    }

    /// Returns the parent directory of `path` and its last component, which need not exist.
    pub(crate) fn parent(&self, path: &Path) -> Result<EntryName, Errno> {
        let name = path.file_name().ok_or(Errno::EXIST)?.to_str().ok_or(Errno::ILSEQ)?;
        let dir = self.find(path.parent().unwrap_or(Path::new("/")))?;
        self.dir(dir).ok_or(Errno::NOTDIR)?;
        Ok((dir, name.to_owned()))
    }

    fn lookup(&self, name: &EntryName) -> Option<NodeId> {
        self.dir(name.0)?.current.get(&name.1).copied()
    }

    pub(crate) fn create_file(&mut self, seq: u64, path: &Path) -> Result<NodeId, Errno> {
        let name = self.check_name_unused(path)?;
        let hash = xxhash_rust::xxh3::xxh3_64(path.as_os_str().as_encoded_bytes());
        let births = self.create_counts.entry(hash).or_default();
        *births += 1;
        let file = Inode::new(mix_seed(hash, *births));
        Ok(self.insert_node(seq, name, Node::File(Box::new(file))))
    }

    pub(crate) fn create_dir(&mut self, seq: u64, path: &Path) -> Result<(), Errno> {
        let name = self.check_name_unused(path)?;
        self.insert_node(seq, name, Node::Dir(Dir::default()));
        Ok(())
    }

    fn check_name_unused(&self, path: &Path) -> Result<EntryName, Errno> {
        let name = self.parent(path)?;
        if self.lookup(&name).is_some() { Err(Errno::EXIST) } else { Ok(name) }
    }

    fn insert_node(&mut self, seq: u64, name: EntryName, node: Node) -> NodeId {
        let id = self.next;
        self.next += 1;
        self.nodes.insert(id, node);
        self.apply_change(NameChange { seq, unlinked: None, linked: Some(name), node: id });
        id
    }

    /// Removes a file or an empty directory.
    pub(crate) fn remove(&mut self, seq: u64, path: &Path) -> Result<(), Errno> {
        let name = self.parent(path).map_err(|errno| match errno {
            Errno::EXIST => Errno::BUSY, // the root
            other => other,
        })?;
        let node = self.lookup(&name).ok_or(Errno::NOENT)?;
        if self.dir(node).is_some_and(|dir| !dir.current.is_empty()) {
            return Err(Errno::NOTEMPTY);
        }
        self.apply_change(NameChange { seq, unlinked: Some(name), linked: None, node });
        Ok(())
    }

    /// Renames an entry. A file may replace a file, and a directory may replace an empty directory.
    pub(crate) fn rename(&mut self, seq: u64, from: &Path, to: &Path) -> Result<(), Errno> {
        let from_name = self.parent(from)?;
        let to_name = self.parent(to)?;
        let node = self.lookup(&from_name).ok_or(Errno::NOENT)?;
        let moves_dir = self.dir(node).is_some();
        if moves_dir && self.is_below(to, node) {
            return Err(Errno::INVAL);
        }
        if let Some(target) = self.lookup(&to_name) {
            if target == node {
                return Ok(());
            }
            if self.is_below(from, target) {
                return Err(Errno::NOTEMPTY);
            }
            match (moves_dir, self.dir(target)) {
                (true, None) => return Err(Errno::NOTDIR),
                (false, Some(_)) => return Err(Errno::ISDIR),
                (true, Some(dir)) if !dir.current.is_empty() => return Err(Errno::NOTEMPTY),
                (true | false, _) => {}
            }
        }
        let (unlinked, linked) = (Some(from_name), Some(to_name));
        self.apply_change(NameChange { seq, unlinked, linked, node });
        Ok(())
    }

    /// Whether `path` leads through directory `node`.
    fn is_below(&self, path: &Path, node: NodeId) -> bool {
        path.ancestors().skip(1).any(|above| self.find(above) == Ok(node))
    }

    fn apply_change(&mut self, change: NameChange) {
        apply(&mut self.nodes, &change, |dir| &mut dir.current);
        self.journal.push(change);
    }

    /// Makes the changes before `seq` in `dir` durable, along with the earlier changes that they depend on.
    pub(crate) fn make_durable(&mut self, seq: u64, dir: NodeId) {
        let mut wanted: Vec<EntryName> = Vec::new();
        let mut chosen = vec![false; self.journal.len()];
        for (change, chosen) in self.journal.iter().zip(chosen.iter_mut()).rev() {
            let touches = |name: &EntryName| name.0 == dir || wanted.contains(name);
            if change.seq < seq && change.names().any(touches) {
                *chosen = true;
                wanted.extend(change.names().cloned());
            }
        }
        let mut kept = Vec::new();
        for (change, chosen) in std::mem::take(&mut self.journal).into_iter().zip(chosen) {
            if chosen {
                apply(&mut self.nodes, &change, |dir| &mut dir.durable);
            } else {
                kept.push(change);
            }
        }
        self.journal = kept;
    }

    pub(crate) fn pending_seqs(&self) -> impl Iterator<Item = u64> + '_ {
        self.journal.iter().map(|change| change.seq)
    }

    /// Simulates a power loss: makes the surviving directory changes durable, and discards all other unsynced changes.
    pub(crate) fn lose_power(&mut self, mut survives: impl FnMut(u64) -> bool) {
        for change in std::mem::take(&mut self.journal) {
            if survives(change.seq) {
                self.unlink_durable_names(&change);
                apply(&mut self.nodes, &change, |dir| &mut dir.durable);
            }
        }
        let reached = self.reachable_nodes(|dir| dir.durable.values().copied().collect());
        self.nodes.retain(|node, _| reached.contains(node));
        for node in self.nodes.values_mut() {
            if let Node::Dir(dir) = node {
                dir.durable.retain(|_, child| reached.contains(child));
                dir.current.clone_from(&dir.durable);
            }
        }
    }

    /// Removes a node's durable directory entries before `change` links it under a new name. Otherwise the node would
    /// have two names if an earlier rename was lost.
    fn unlink_durable_names(&mut self, change: &NameChange) {
        if change.linked.is_none() {
            return;
        }
        for node in self.nodes.values_mut() {
            if let Node::Dir(dir) = node {
                dir.durable.retain(|_, child| *child != change.node);
            }
        }
    }

    /// Frees the unlinked files that only the exited process's handles kept alive.
    pub(crate) fn end_process(&mut self) {
        self.collect_garbage();
    }

    /// Frees the nodes that have no name, open handle or pending change.
    pub(crate) fn collect_garbage(&mut self) {
        let mut reached = self.reachable_nodes(|dir| {
            dir.current.values().chain(dir.durable.values()).copied().collect()
        });
        reached.extend(self.journal.iter().map(|change| change.node));
        self.nodes.retain(|id, node| {
            let open = matches!(node, Node::File(file) if file.handles > 0);
            open || reached.contains(id)
        });
    }

    fn reachable_nodes(&self, children: impl Fn(&Dir) -> Vec<NodeId>) -> BTreeSet<NodeId> {
        let mut reached = BTreeSet::from([ROOT]);
        let mut open = vec![ROOT];
        while let Some(id) = open.pop() {
            for child in self.dir(id).map(&children).unwrap_or_default() {
                if reached.insert(child) && self.dir(child).is_some() {
                    open.push(child);
                }
            }
        }
        reached.retain(|id| self.nodes.contains_key(id));
        reached
    }

    /// Returns the disk space used by all files that have a directory entry or an open handle.
    pub(crate) fn used_bytes(&self) -> u64 {
        let named = self.reachable_nodes(|dir| dir.current.values().copied().collect());
        let held = self.nodes.iter().filter_map(|(id, node)| match node {
            Node::File(file) if file.handles > 0 || named.contains(id) => {
                Some(file.reserved_bytes())
            }
            _ => None,
        });
        held.sum()
    }

    pub(crate) fn sync_ancestors(&mut self, path: &Path) {
        for above in path.ancestors().skip(1) {
            if let Ok(dir) = self.find(above) {
                self.make_durable(u64::MAX, dir);
            }
        }
    }
}

fn apply(
    nodes: &mut BTreeMap<NodeId, Node>,
    change: &NameChange,
    side: impl Fn(&mut Dir) -> &mut BTreeMap<String, NodeId>,
) {
    if let Some((dir, name)) = &change.unlinked
        && let Some(Node::Dir(dir)) = nodes.get_mut(dir)
    {
        let names = side(dir);
        if names.get(name) == Some(&change.node) {
            names.remove(name);
        }
    }
    if let Some((dir, name)) = &change.linked
        && let Some(Node::Dir(dir)) = nodes.get_mut(dir)
    {
        side(dir).insert(name.clone(), change.node);
    }
}
