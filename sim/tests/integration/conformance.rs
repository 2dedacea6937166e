//! Tests that simulated I/O behaves like real I/O: disks give the same results, a power loss discards only unsynced
//! data, and cluster links keep the same contract.

#[cfg(test)]
mod crash;
#[cfg(test)]
mod drive;
#[cfg(test)]
mod links;
#[cfg(test)]
mod ops;
#[cfg(test)]
mod worlds;
