//! Renders the timeline of a simulation as an HTML page or as text columns.
//!
//! On the page, a client's row has bars for appends (green: stored, brown: rejected, dashed: outcome unknown) and ticks
//! for pushed events. A server's row has its faults and fsyncs. Zooming in on the violation shows the last messages.
//!
//! In the text, a node is up (`+`), down (`-`), without power (`!`) or paused (`Z`), and `d0:7368` is the synced length
//! of its log of bucket 0. In `replica` and `members`, the clients `c2` call node `n2`, and `b0:L2 9/7` means that a
//! node leads bucket 0 in term 2, has synced entry 9 and has committed entry 7.

mod page;
mod text;

pub use page::render_html;
pub(crate) use text::field;
pub use text::render_text;
