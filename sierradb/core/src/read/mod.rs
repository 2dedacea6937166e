//! Reading what is stored: blocks of files in a bounded cache, byte ranges of files, and scans above them.

pub(crate) mod ahead;
mod locate;
pub(crate) mod pick;
pub(crate) mod scan;
