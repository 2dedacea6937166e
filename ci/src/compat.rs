//! Clients that nobody wrote for SierraDB, and every example that users were told about, on a real server.

use crate::error::Failure;
use crate::{shell, test};
use std::path::Path;

/// Runs the server's tests that use a socket. Fails first if a client program is missing.
pub(crate) fn run(root: &Path) -> Result<(), Failure> {
    test::demand_programs(root)?;
    let tests =
        ["test", "--package=sierradb-server", "--test=integration", "--", "clients::", "wire::"];
    shell::step(root, "cargo", &tests)
}
