//! A combined view of a run's disks: the data that is durable on a majority of them.

use std::path::Path;

use sierradb_io::sim::SimHost;

/// Whoever knows what is durable.
pub trait Device {
    /// Copies durable bytes from `offset` of a file into `buf`, zeros beyond its end. The file's length, `None` if there
    /// is no such file.
    fn read_durable(&self, path: &Path, offset: u64, buf: &mut [u8]) -> Option<u64>;

    /// Whether a log may hold frames for a while that never come to count. A leader may put an entry on most disks, and
    /// fall before it is committed; then the next one may replace it.
    fn may_take_back(&self) -> bool {
        false
    }
}

impl Device for SimHost {
    fn read_durable(&self, path: &Path, offset: u64, buf: &mut [u8]) -> Option<u64> {
        SimHost::read_durable(self, path, offset, buf)
    }
}

/// The disks of machines, so many of which hold each file.
#[derive(Clone, Debug)]
pub struct Disks {
    machines: Vec<SimHost>,
    copies: usize,
}

impl Disks {
    /// Whether there is one copy of everything.
    pub fn is_one(&self) -> bool {
        self.copies == 1
    }

    /// Those of these machines, with so many copies of everything.
    pub fn new(machines: Vec<SimHost>, copies: u8) -> Self {
        let copies = usize::from(copies).clamp(1, machines.len().max(1));
        Self { machines, copies }
    }

    /// Starts so far, if there is one machine; with several an attempt may outlive any start.
    pub fn boots(&self) -> u64 {
        match self.machines.as_slice() {
            [only] => only.boots(),
            _ => 0,
        }
    }
}

impl Device for Disks {
    fn may_take_back(&self) -> bool {
        self.machines.len() > 1
    }

    fn read_durable(&self, path: &Path, offset: u64, buf: &mut [u8]) -> Option<u64> {
        if let [only] = self.machines.as_slice() {
            return only.read_durable(path, offset, buf);
        }
        let read = |machine: &SimHost| {
            let mut bytes = vec![0; buf.len()];
            let len = machine.read_durable(path, offset, &mut bytes)?;
            Some((len, bytes))
        };
        let found: Vec<(u64, Vec<u8>)> = self.machines.iter().filter_map(read).collect();
        let count_of = |bytes: &Vec<u8>| found.iter().filter(|(_, it)| it == bytes).count();
        let (_, bytes) = found.iter().find(|(_, bytes)| 2 * count_of(bytes) > self.copies)?;
        buf.copy_from_slice(bytes);
        let lens = found.iter().filter(|(_, it)| it == bytes).map(|(len, _)| *len);
        lens.max()
    }
}
