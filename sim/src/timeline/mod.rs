//! Renders the timeline of a simulation as an HTML page or as text columns.

mod page;
mod text;

pub use page::render_html;
pub(crate) use text::field;
pub use text::render_text;
