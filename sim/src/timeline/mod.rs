//! Renders the timeline of a simulation as an HTML page or as text columns.

mod page;
mod text;

pub use page::page;
pub use text::columns;
pub(crate) use text::field;
