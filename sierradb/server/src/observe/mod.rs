//! Tasks for operators that need the whole server: the HTTP port, the sampler for debug bundles, and reloads on SIGHUP.

pub mod http;
pub(crate) mod reload;
pub(crate) mod state_sampler;
