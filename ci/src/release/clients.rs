//! Packages the clients for Python and TypeScript, and the backend for Python's eventsourcing.

use super::context::Context;
use crate::error::Failure;
use crate::{dist, shell};

pub(super) fn package(context: &Context<'_>) -> Result<(), Failure> {
    let out = context.out.as_str();
    for folder in ["sierradb/packages/python", "sierradb/python"] {
        let folder = context.source(folder);
        context.python(&["-m", "pip", "wheel", "--quiet", "--no-deps", "-w", out, &folder])?;
    }

    let folder = context.root.join("sierradb/packages/typescript");
    // The compiler keeps the output of deleted sources, which npm would pack. `npm install` compiles again.
    dist::remove(&folder.join("dist"))?;
    shell::step(&folder, "npm", &["install", "--loglevel=error", "--no-audit", "--no-fund"])?;
    shell::step(&folder, "npm", &["pack", "--loglevel=error", "--pack-destination", out])
}
