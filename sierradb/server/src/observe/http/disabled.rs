//! Stubs for a build without the feature `http`.

use std::sync::Arc;

use sierradb_io::Io;

use crate::base::start_error::StartError;
use crate::serve::shared::Shared;

pub(crate) enum HttpPort {}

impl HttpPort {
    pub(crate) async fn open(_: &Io, _: &str) -> Result<Self, StartError> {
        let text = "http.address is set, but this build lacks the http feature".to_owned();
        Err(StartError::Config { text })
    }

    pub(crate) fn attach_server(&self, _: &Arc<Shared>) {
        match *self {}
    }

    pub(crate) fn report_removal(&self) {
        match *self {}
    }
}

pub(crate) fn send_traces(shared: &Arc<Shared>) {
    if shared.config.traces_address.is_some() {
        tracing::warn!(target: "sierradb", "ignoring traces.address: this build lacks the http feature");
    }
}
