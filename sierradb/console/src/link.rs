//! The URLs of the console: the name of a page, and parameters.
//!
//! Names of streams and groups are always parameters. In a path, browsers would resolve `..`, even if it is escaped.

use std::fmt;
use std::str::FromStr;

use maud::{Output, ToHtml};
use sierradb_protocol::id::default_partition_key;
use sierradb_protocol::prefix::ANY_TENANT;
use sierradb_protocol::tenant::tenant_of;
use uuid::Uuid;

use crate::error::{PageError, Result};

/// A relative URL, or the fields of a form. A parameter with an empty value counts as absent.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Link {
    pub(crate) page: &'static str,
    parameters: Vec<(String, String)>,
}

impl Link {
    pub(crate) fn to(page: &'static str) -> Self {
        Self { page, parameters: Vec::new() }
    }

    pub(crate) fn parse(page: &'static str, query: &[u8]) -> Self {
        let parameters = form_urlencoded::parse(query).into_owned();
        Self { page, parameters: parameters.filter(|(_, value)| !value.is_empty()).collect() }
    }

    /// Creates a link to a page about a stream. The link omits the partition key if it is the stream's default key,
    /// whichever `KeyRule` the server uses.
    pub(crate) fn to_stream(page: &'static str, stream: &str, key: Uuid) -> Self {
        let link = Self::to(page).with("stream", stream);
        let is_implied = !stream.contains('{') && key == default_partition_key(stream.as_bytes());
        if is_implied { link } else { link.with("key", key) }
    }

    pub(crate) fn with_page(&self, page: &'static str) -> Self {
        Self { page, ..self.clone() }
    }

    pub(crate) fn with(&self, name: &str, value: impl ToString) -> Self {
        let (mut link, value) = (self.without(&[name]), value.to_string());
        link.parameters.extend((!value.is_empty()).then(|| (name.to_owned(), value)));
        link
    }

    pub(crate) fn without(&self, names: &[&str]) -> Self {
        let mut link = self.clone();
        link.parameters.retain(|(name, _)| !names.contains(&name.as_str()));
        link
    }

    pub(crate) fn only(&self, names: &[&str]) -> Self {
        let mut link = self.clone();
        link.parameters.retain(|(name, _)| names.contains(&name.as_str()));
        link
    }

    /// Returns the link that a submitted filter stands for, if it differs. The tenant becomes part of the prefix, which
    /// needs no final wildcard.
    pub(crate) fn with_plain_prefix(&self) -> Option<Self> {
        let (tenant, prefix) = (self.get("tenant"), self.get("prefix").unwrap_or_default());
        let start =
            tenant.map(|it| format!("@{}/", it.trim_matches(['@', '/', ' ']))).unwrap_or_default();
        let link = self.without(&["tenant"]).with("prefix", start + prefix.trim_end_matches('*'));
        (tenant.is_some() || prefix.ends_with('*')).then_some(link)
    }

    /// The inverse of [`Self::with_plain_prefix`], which has the values of a filter's form.
    pub(crate) fn with_tenant(&self) -> Self {
        let prefix = self.get("prefix").unwrap_or_default();
        let has_tenant = prefix.starts_with(ANY_TENANT) || tenant_of(prefix.as_bytes()).is_some();
        match prefix.strip_prefix('@').and_then(|it| it.split_once('/')).filter(|_| has_tenant) {
            Some((tenant, rest)) => self.with("tenant", tenant).with("prefix", rest),
            None => self.clone(),
        }
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.parameters.iter().find(|(it, _)| it == name).map(|(_, value)| value.as_str())
    }

    pub(crate) fn require(&self, name: &str) -> Result<&str> {
        self.get(name).ok_or_else(|| {
            PageError::Invalid(format!(
                "“{name}” is missing from this URL. Check that the URL is complete."
            ))
        })
    }

    pub(crate) fn parse_param<T: FromStr>(&self, name: &str) -> Result<Option<T>> {
        self.get(name).map(|value| value.parse().map_err(|_| invalid_param(name))).transpose()
    }

    pub(crate) fn query(&self) -> String {
        form_urlencoded::Serializer::new(String::new()).extend_pairs(&self.parameters).finish()
    }
}

pub(crate) fn invalid_param(name: &str) -> PageError {
    PageError::Invalid(format!(
        "“{name}” in this URL is invalid. Check that the URL is complete, and that it belongs to this database."
    ))
}

impl fmt::Display for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mark = if self.parameters.is_empty() { "" } else { "?" };
        write!(f, "./{}{mark}{}", self.page, self.query())
    }
}

impl ToHtml for Link {
    fn append_html_to(&self, output: &mut Output) {
        output.push(self.to_string());
    }
}
