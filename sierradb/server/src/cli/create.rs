//! `sierradb create`: creates a database for a server that is not allowed to (`storage.allow_create`).

use std::io::Write;

use clap::Args;
use sierradb::internal::Engine;
use sierradb_io::Io;

use crate::base::config::{self, Config, parse_path};
use crate::base::path_checks::{self, DATABASE_FILES};
use crate::cli::flags::ServeFlags;
use crate::cli::known_paths::{Content, KnownPath};
use crate::cli::output::{EXIT_OK, fail, stdout};
use crate::run::open_standalone;

/// Arguments of `create`.
#[derive(Debug, Clone, Args)]
pub struct CreateArgs {
    /// Data directory [default: as for the server]
    #[arg(short, long, value_name = "PATH", value_parser = parse_path)]
    pub dir: Option<String>,
    /// Configuration file with the key rule and the sizes [default: as for the server]
    #[arg(short, long, value_name = "FILE", value_parser = parse_path)]
    pub config: Option<String>,
    /// Create the database although its directory was on another disk before
    #[arg(long)]
    pub accept_new_disk: bool,
}

/// Creates the database unless the directory has one. Returns the exit code: 0 success, 3 failed.
pub(super) async fn run_create(io: &Io, args: &CreateArgs) -> std::io::Result<u8> {
    match create(io, args).await {
        Ok(result) => writeln!(stdout(), "{result}").map(|()| EXIT_OK),
        Err(error) => fail(error),
    }
}

async fn create(
    io: &Io,
    args: &CreateArgs,
) -> Result<String, Box<dyn std::error::Error + Send + Sync>> {
    let flags = ServeFlags { dir: args.dir.clone(), ..ServeFlags::default() };
    let loaded = config::load(&config::collect_sources(args.config.as_deref(), flags.settings())?)?;
    let config = Config { may_create: true, ..config::check(loaded, &config::detect_machine())? };
    let (dir, known) = (config.dir.display(), KnownPath::new(Content::Database, &config.dir));
    path_checks::check(io, "the data directory", &config.dir, DATABASE_FILES).await?;
    if !args.accept_new_disk {
        known.check()?;
    }
    if Engine::sizes_of(io, &config.dir).await?.is_some() {
        return Ok(format!("{dir} already holds a database"));
    }
    open_standalone(io, &config).await?.0.close().await;
    known.remember();
    Ok(format!("created a database in {dir}"))
}
