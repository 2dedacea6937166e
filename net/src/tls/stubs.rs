//! Stubs for builds without TLS: the same type names, but no value can be constructed.

use std::io;

use sierradb_io::Stream;

use super::files::{PemFiles, TlsError};
use super::validity::Validity;

/// A stub for the server side of TLS.
pub enum TlsAcceptor {}

impl TlsAcceptor {
    /// Stands in for the constructor in builds without TLS.
    ///
    /// # Errors
    /// Always fails with [`TlsError::NotBuilt`].
    pub fn new(_: &PemFiles) -> Result<Self, TlsError> {
        Err(TlsError::NotBuilt)
    }

    /// Unreachable, because this stub cannot be constructed.
    pub fn validity(&self) -> Validity {
        match *self {}
    }

    /// Unreachable, because this stub cannot be constructed.
    pub fn warnings(&self) -> &[String] {
        match *self {}
    }

    /// Unreachable, because this stub cannot be constructed.
    ///
    /// # Errors
    /// Never fails.
    pub async fn accept(&self, _: Box<dyn Stream>) -> io::Result<Box<dyn Stream>> {
        match *self {}
    }
}

/// A stub for the client side of TLS.
pub enum TlsConnector {}

impl TlsConnector {
    /// Stands in for the constructor in builds without TLS.
    ///
    /// # Errors
    /// Always fails with [`TlsError::NotBuilt`].
    pub fn new(_: &PemFiles) -> Result<Self, TlsError> {
        Err(TlsError::NotBuilt)
    }

    /// Unreachable, because this stub cannot be constructed.
    ///
    /// # Errors
    /// Never fails.
    pub async fn connect(&self, _: &str, _: Box<dyn Stream>) -> io::Result<Box<dyn Stream>> {
        match *self {}
    }
}
