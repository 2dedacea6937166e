//! The in-memory index of an unsealed segment.

pub(crate) mod blocks;
pub(crate) mod live;
pub(crate) mod recall;
pub(crate) mod recent;
pub(crate) mod streams;
pub(crate) mod table;
