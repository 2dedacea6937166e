//! Tells the service manager that the server is ready, as sd_notify(3) specifies.
#![expect(
    clippy::disallowed_methods,
    reason = "the service manager names its socket in the environment"
)]

use std::ffi::{OsStr, OsString};
use std::io;
#[cfg(target_os = "linux")]
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

pub(super) fn manager_socket() -> Option<OsString> {
    std::env::var_os("NOTIFY_SOCKET")
}

/// Sends `READY=1`, if a service manager waits for it.
pub(super) fn notify_ready() {
    let send = |name: OsString| {
        UnixDatagram::unbound()?.send_to_addr(b"READY=1\n", &socket_address(&name)?)
    };
    if let Some(Err(error)) = manager_socket().map(send) {
        tracing::warn!(target: "sierradb", "failed to notify the service manager that the server is ready; it may stop the server when its startup timeout expires: {error}");
    }
}

/// Converts the value of `NOTIFY_SOCKET` to a socket address. A leading `@` means Linux's abstract namespace, and any
/// other value is a path.
fn socket_address(name: &OsStr) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let Some(name) = name.as_encoded_bytes().strip_prefix(b"@") {
        return SocketAddr::from_abstract_name(name);
    }
    SocketAddr::from_pathname(name)
}
