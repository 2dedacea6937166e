//! The index files of sealed segments and of merged runs.

pub(crate) mod build;
pub(crate) mod build_streams;
pub(crate) mod check;
pub(crate) mod entries;
pub(crate) mod filter;
#[cfg(test)]
pub(crate) mod fixture;
pub(crate) mod footer;
pub(crate) mod id_times;
pub(crate) mod index_file;
pub(crate) mod layout;
pub(crate) mod page;
pub(crate) mod pages;
pub(crate) mod postings;
pub(crate) mod run;
pub(crate) mod sealed;
pub(crate) mod sorted_pages;
pub(crate) mod tail;
