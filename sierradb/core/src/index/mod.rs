//! Look-up: event id → frame, stream version → frame, partition sequence → frame, for the active segment in memory
//! and for sealed ones in `.idx` files, of which neighbours are merged into [runs](run).

mod blocks;
pub(crate) mod build;
mod build_streams;
mod check;
pub(crate) mod damage_notes;
mod damages;
mod data_file;
pub(crate) mod entries;
pub(crate) mod filter;
#[cfg(test)]
mod fixture;
pub(crate) mod footer;
pub(crate) mod hash;
pub(crate) mod heads;
mod id_times;
pub(crate) mod identify;
pub(crate) mod index_file;
mod layout;
pub(crate) mod live;
pub(crate) mod lookup;
mod new_streams;
pub(crate) mod page;
pub(crate) mod pages;
pub(crate) mod postings;
pub(crate) mod recall;
pub(crate) mod recent;
pub(crate) mod repairs;
pub(crate) mod run;
pub(crate) mod sealed;
mod sealed_heads;
pub(crate) mod search;
pub(crate) mod segments;
mod sorted_pages;
pub(crate) mod sources;
pub(crate) mod streams;
mod table;
mod tail;
#[cfg(test)]
mod testing;
