//! The blocking methods for erasure, trims and retention.

use sierradb_protocol::command::{EErase, ETrim, ErasureCursor, RetentionRule};
use sierradb_protocol::reply::{Erased, ErasurePage, ListedRule, RetentionEstimate, TagPage};

use super::SierraClient;
use crate::any_command::SierraAnyCommandExt;
use crate::error::ClientError;

impl SierraClient {
    /// Permanently erases the content of events. See `SierraAnyCommandExt::eerase`.
    ///
    /// # Errors
    ///
    /// Fails if the server rejects the request or the connection fails.
    pub fn eerase(&self, request: EErase) -> Result<Erased, ClientError> {
        self.wait(self.client.eerase(request))
    }

    /// Returns a page of the events tagged with `tag`, including trimmed events. See
    /// `SierraAnyCommandExt::eerasure_find`.
    ///
    /// # Errors
    ///
    /// Fails if the server rejects the request or the connection fails.
    pub fn eerasure_find(&self, tag: &str, cursor: ErasureCursor) -> Result<TagPage, ClientError> {
        self.wait(self.client.eerasure_find(tag, cursor))
    }

    /// Returns a page of the erasure history. See `SierraAnyCommandExt::eerasure_list`.
    ///
    /// # Errors
    ///
    /// Fails if the server rejects the request or the connection fails.
    pub fn eerasure_list(&self, cursor: ErasureCursor) -> Result<ErasurePage, ClientError> {
        self.wait(self.client.eerasure_list(cursor))
    }

    /// Trims a stream or undoes a trim, and returns the stream's first untrimmed version. See
    /// `SierraAnyCommandExt::etrim`.
    ///
    /// # Errors
    ///
    /// Fails if the server rejects the request or the connection fails.
    pub fn etrim(&self, request: ETrim) -> Result<u64, ClientError> {
        self.wait(self.client.etrim(request))
    }

    /// Creates or replaces the retention rule for a prefix. See `SierraAnyCommandExt::eretain_set`.
    ///
    /// # Errors
    ///
    /// Fails if the server rejects the request or the connection fails.
    pub fn eretain_set(&self, rule: RetentionRule) -> Result<(), ClientError> {
        self.wait(self.client.eretain_set(rule))
    }

    /// Counts the events that a retention rule would trim, without saving the rule. See
    /// `SierraAnyCommandExt::eretain_dry_run`.
    ///
    /// # Errors
    ///
    /// Fails if the server rejects the request or the connection fails.
    pub fn eretain_dry_run(&self, rule: RetentionRule) -> Result<RetentionEstimate, ClientError> {
        self.wait(self.client.eretain_dry_run(rule))
    }

    /// Returns the retention rules, sorted by prefix. See `SierraAnyCommandExt::eretain_list`.
    ///
    /// # Errors
    ///
    /// Fails if the server rejects the request or the connection fails.
    pub fn eretain_list(&self) -> Result<Vec<ListedRule>, ClientError> {
        self.wait(self.client.eretain_list())
    }

    /// Deletes a retention rule. See `SierraAnyCommandExt::eretain_delete`.
    ///
    /// # Errors
    ///
    /// Fails if the server rejects the request or the connection fails.
    pub fn eretain_delete(&self, prefix: &str) -> Result<(), ClientError> {
        self.wait(self.client.eretain_delete(prefix))
    }

    /// Deletes a retention rule, and undoes any trims of its streams that are still reversible. See
    /// `SierraAnyCommandExt::eretain_undo`.
    ///
    /// # Errors
    ///
    /// Fails if the server rejects the request or the connection fails.
    pub fn eretain_undo(&self, prefix: &str) -> Result<(), ClientError> {
        self.wait(self.client.eretain_undo(prefix))
    }
}
