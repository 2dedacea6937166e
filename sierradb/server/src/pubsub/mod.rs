//! Events for clients of pub/sub: SUBSCRIBE and its family.

pub(crate) mod form;
pub(crate) mod json;
mod registry;

pub(crate) use form::Form;
pub(crate) use registry::Bridge;
