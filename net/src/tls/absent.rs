//! Stubs for builds without TLS: the same type names, but no value can be constructed.

use std::io;

use sierradb_io::Stream;

use super::files::{Pems, TlsError};
use super::validity::Validity;

/// The server's side.
pub enum TlsAcceptor {}

impl TlsAcceptor {
    /// Refuses.
    ///
    /// # Errors
    /// [`TlsError::NotBuilt`].
    pub fn new(_: &Pems) -> Result<Self, TlsError> {
        Err(TlsError::NotBuilt)
    }

    /// Cannot be called.
    pub fn validity(&self) -> Validity {
        match *self {}
    }

    /// Cannot be called.
    pub fn warnings(&self) -> &[String] {
        match *self {}
    }

    /// Cannot be called.
    ///
    /// # Errors
    /// None.
    pub async fn accept(&self, _: Box<dyn Stream>) -> io::Result<Box<dyn Stream>> {
        match *self {}
    }
}

/// The caller's side.
pub enum TlsConnector {}

impl TlsConnector {
    /// Refuses.
    ///
    /// # Errors
    /// [`TlsError::NotBuilt`].
    pub fn new(_: &Pems) -> Result<Self, TlsError> {
        Err(TlsError::NotBuilt)
    }

    /// Cannot be called.
    ///
    /// # Errors
    /// None.
    pub async fn connect(&self, _: &str, _: Box<dyn Stream>) -> io::Result<Box<dyn Stream>> {
        match *self {}
    }
}
