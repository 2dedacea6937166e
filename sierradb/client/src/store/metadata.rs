//! The metadata of events, which is a JSON object, and the trace context in it.

use std::sync::Arc;

use serde_json::{Map, Value};
use tracing::Span;

use super::event::{Event, Metadata, NewEvent, RawEvent};
use super::options::Options;

const TRACE_PARENT: &str = "traceparent";
const TRACE_STATE: &str = "tracestate";

/// The W3C trace context of a write.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct TraceContext {
    /// The value of the header `traceparent`.
    pub traceparent: String,
    /// The value of the header `tracestate`.
    pub tracestate: Option<String>,
}

impl TraceContext {
    /// Creates a context from the values of the two headers.
    pub fn new(traceparent: impl Into<String>, tracestate: Option<String>) -> Self {
        Self { traceparent: traceparent.into(), tracestate }
    }

    fn from_event(event: &RawEvent) -> Option<Self> {
        let metadata = event.metadata();
        let text = |key| Some(metadata.get(key)?.as_str()?.to_owned());
        Some(Self::new(text(TRACE_PARENT)?, text(TRACE_STATE)))
    }
}

impl Options {
    /// Sets the hook that returns the current trace context. Each `append` and `transact` calls it once, and adds the
    /// result to the metadata of events that have no `traceparent`.
    #[must_use]
    pub fn trace_context(
        mut self,
        current: impl Fn() -> Option<TraceContext> + Send + Sync + 'static,
    ) -> Self {
        self.hooks.metadata = Some(Arc::new(move || {
            let mut entries = Map::new();
            if let Some(TraceContext { traceparent, tracestate }) = current() {
                entries.insert(TRACE_PARENT.into(), traceparent.into());
                entries.extend(tracestate.map(|it| (TRACE_STATE.into(), it.into())));
            }
            Metadata { entries }
        }));
        self
    }

    /// Sets the hook that creates the span in which a handler runs. It gets the name of the group, and the distinct
    /// contexts of the handler's events, to which the span should link.
    #[must_use]
    pub fn handler_span(
        mut self,
        create: impl Fn(&str, &[TraceContext]) -> Span + Send + Sync + 'static,
    ) -> Self {
        self.hooks.span = Some(Arc::new(move |group, events| {
            let mut writers: Vec<_> = events.iter().filter_map(TraceContext::from_event).collect();
            writers.sort();
            writers.dedup();
            create(group, &writers)
        }));
        self
    }
}

impl<E> NewEvent<E> {
    /// Sets an entry of the metadata.
    #[must_use]
    pub fn metadata(mut self, key: impl Into<String>, value: impl Into<Value>) -> Self {
        self.metadata.entries.insert(key.into(), value.into());
        self
    }
}

impl<E> Event<E> {
    /// Parses the metadata. It is empty if the stored bytes are not a JSON object.
    pub fn metadata(&self) -> Map<String, Value> {
        parse(&self.metadata)
    }
}

impl Metadata {
    /// Adds the trace context of the call, unless the event has its own.
    pub(super) fn encode(mut self, call: &Self) -> Vec<u8> {
        if !self.entries.contains_key(TRACE_PARENT) {
            self.entries.extend(call.entries.clone());
        }
        if self.entries.is_empty() {
            Vec::new()
        } else {
            Value::Object(self.entries).to_string().into()
        }
    }

    /// Compares encoded metadata without its trace context.
    pub(super) fn is_same(left: &[u8], right: &[u8]) -> bool {
        let [left, right] = [left, right].map(|bytes| {
            let mut entries = parse(bytes);
            entries.retain(|key, _| key != TRACE_PARENT && key != TRACE_STATE);
            entries
        });
        left == right
    }
}

fn parse(metadata: &[u8]) -> Map<String, Value> {
    serde_json::from_slice(metadata).unwrap_or_default()
}
