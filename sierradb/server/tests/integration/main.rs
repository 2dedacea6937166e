//! Integration tests of the server: over sockets, as real processes, and with real clients.
//!
//! They are modules of one binary, because each further binary must be compiled and linked.

mod clients;
mod fair;
mod full;
mod kill;
mod ports;
mod references;
mod resp;
mod small_disk;
mod wire;
