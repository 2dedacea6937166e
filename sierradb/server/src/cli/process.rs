//! The entry point of the `sierradb` process: parses the command line, runs the server or a subcommand, and returns the exit code.
//!
//! For the server, it loads the configuration, starts logging, builds the Tokio runtime, installs the signal handlers, and
//! notifies systemd once the server is ready. These steps affect the whole process, so they are kept out of
//! [`Server`](crate::Server), which tests and the simulator start many times in one process.
//!
//! Invariants:
//!
//! - If the server fails to start, the last line of its log gives the reason, even if the configuration could not be loaded.
//! - A panic in any thread of the server ends the process with exit code 101, so a server never runs with a task missing.
//!   The thread of the web console is exempt.
//! - Subcommands start no logger. They print to stdout and stderr themselves, and return their own exit codes.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "this module creates the runtime and exits the process"
)]

use std::io::Write;
use std::process::ExitCode;
use std::sync::Arc;

use clap::CommandFactory;
use sierradb_io::os::{self, OsOptions, Syncs};
use sierradb_io::{Io, Shutdown};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Notify;

use crate::base::config::{self, Config, ConfigError};
use crate::base::logging;
use crate::base::signals::{self, Signals};
#[cfg(feature = "console")]
use crate::cli::console;
use crate::cli::flags::{Command, Flags, ServeFlags};
use crate::cli::known_paths::{Content, KnownPath};
use crate::cli::output::{EXIT_FAILED, fail};
use crate::cli::sd_notify::{manager_socket, notify_ready};
use crate::cli::tool::{self, ServerArgs};
use crate::cli::{bundle, create, hints, offline, recover, repair};
use crate::observe::reload::reload_on_request;
use crate::run::run_with_ready_hook;
use crate::serve::shared::Shared;

/// The number of tasks that a Tokio worker polls between checks of the global queue. Tasks woken by a finished disk
/// sync wait in that queue, so a low value lets the next sync start while ready connections are being served, rather
/// than afterwards.
const GLOBAL_QUEUE_INTERVAL: u32 = 4;

/// Exit code for an invalid configuration under a service manager; the systemd unit does not restart after it. Without
/// a service manager the code is 1, as for any other failed start.
const EXIT_BAD_CONFIG: u8 = 78;

/// Transparent huge pages are disabled if the memory limit is below this size, because the allocator leaves them partly
/// empty, which wastes about 80 MB.
#[cfg(target_os = "linux")]
const HUGE_PAGES_MIN_BYTES: u64 = 1 << 30;

struct ServeError {
    text: String,
    is_config_error: bool,
}

impl From<String> for ServeError {
    fn from(text: String) -> Self {
        Self { text, is_config_error: false }
    }
}

/// The entry point of the `sierradb` binary.
pub fn main() -> ExitCode {
    let words: Vec<_> = std::env::args_os().collect();
    let flags = hints::parse_flags(&words).unwrap_or_else(|error| error.exit());
    let is_server = matches!(flags.command, None | Some(Command::Serve(_)));
    let early = if is_server { signals::ignore_early_signals() } else { Ok(()) };
    if let Err(error) = early.and_then(|()| signals::ignore_file_size_signal()) {
        drop(writeln!(std::io::stderr(), "failed to install signal handlers: {error}"));
        return ExitCode::FAILURE;
    }
    let serve_flags = match &flags.command {
        None => &flags.serve,
        Some(Command::Serve(serve)) => serve,
        Some(command) => return run_subcommand(command),
    };
    let wrong =
        |error| ServeError { text: format!("config error: {error}"), is_config_error: true };
    let Err(failure) = configure(serve_flags)
        .map_err(wrong)
        .and_then(|config| serve_known_dir(config, serve_flags))
    else {
        return ExitCode::SUCCESS;
    };
    logging::log_fatal(&failure.text);
    let is_managed = manager_socket().is_some();
    ExitCode::from(if failure.is_config_error && is_managed { EXIT_BAD_CONFIG } else { 1 })
}

/// Runs a subcommand other than `serve`. If stdout is closed, it exits early without a message.
fn run_subcommand(command: &Command) -> ExitCode {
    let mut command = command.clone();
    if let Some(Err(error)) = command.server_args().map(ServerArgs::load_defaults) {
        let code = fail(error).unwrap_or(EXIT_FAILED);
        return ExitCode::from(match &command {
            Command::Cluster(args) => args.action.error_code(),
            _ => code,
        });
    }
    #[cfg(feature = "console")]
    if let Command::Console(args) = &command {
        return ExitCode::from(
            console::run_console(args).map_or_else(fail, |()| Ok(0)).unwrap_or(EXIT_FAILED),
        );
    }
    let work = async {
        let io = Io::os();
        match &command {
            Command::Create(args) => create::run_create(&io, args).await,
            Command::Verify(args) => offline::run_verify(&io, args).await,
            Command::Dump(args) => offline::run_dump(&io, args).await,
            Command::Repair(args) => repair::run_repair(&io, args).await,
            Command::Recover(args) => recover::run_recover(&io, args).await,
            Command::Backup(args) => tool::run_backup(&io, args).await,
            Command::Restore(args) => tool::run_restore(&io, args).await,
            Command::Cluster(args) => tool::run_cluster(&io, args).await,
            Command::Group(args) => tool::run_group(&io, args).await,
            Command::DebugBundle(args) => bundle::run_debug_bundle(&io, args).await,
            Command::Import(args) => tool::run_import(&io, args).await,
            Command::Bench(args) => tool::run_bench(&io, args).await,
            Command::Ping(args) => tool::run_ping(&io, args).await,
            Command::Completions { shell } => {
                // Generate the script into a buffer first, because `clap_complete` panics if it writes to a closed
                // pipe.
                let mut script = Vec::new();
                clap_complete::generate(*shell, &mut Flags::command(), "sierradb", &mut script);
                std::io::stdout().write_all(&script).map(|()| 0)
            }
            #[cfg(feature = "console")]
            Command::Console(_) => Ok(0), // handled above, on its own runtime
            Command::Serve(_) => Ok(0), // handled in `main`
        }
    };
    let code = os::wait(work);
    code.map_or(ExitCode::FAILURE, ExitCode::from)
}

/// Serves, unless the disk of the data directory is missing. That is no error of the configuration, so a service manager retries.
fn serve_known_dir(config: Config, flags: &ServeFlags) -> Result<(), ServeError> {
    let dir = KnownPath::new(Content::Database, &config.dir);
    if !flags.accept_new_disk {
        dir.check()?;
    }
    dir.remember();
    let served = serve(config, flags);
    dir.forget_if_unused();
    served
}

#[cfg_attr(
    not(feature = "console"),
    expect(unused_variables, reason = "only the console reads `flags`")
)]
fn serve(mut config: Config, flags: &ServeFlags) -> Result<(), ServeError> {
    exit_on_panic();
    let (runtime, io) = server_runtime(&mut config)?;
    #[cfg(feature = "console")]
    let mut console = flags
        .console
        .map(|address| console::ConsoleListener::bind_embedded(&config, address))
        .transpose()?;
    runtime.block_on(async {
        let signals = Signals::install()
            .map_err(|error| format!("failed to install signal handlers: {error}"))?;
        let (stop, reload) = (Shutdown::new(), Arc::new(Notify::new()));
        tokio::spawn(signals.watch(stop.clone(), Arc::clone(&reload)));
        let ready = |shared: &Arc<Shared>| {
            tokio::spawn(reload_on_request(Arc::clone(shared), reload));
            #[cfg(feature = "console")]
            if let Some(console) = console.take() {
                console.start(shared.addr);
            }
            notify_ready();
        };
        let served = run_with_ready_hook(io, config, stop, ready).await;
        served.map_err(|error| ServeError {
            text: error.to_string(),
            is_config_error: error.is_config_error(),
        })
    })
}

/// Prepares the process for a server, and returns the runtime and the I/O on which that runs.
pub(super) fn server_runtime(config: &mut Config) -> Result<(Runtime, Io), String> {
    #[cfg(target_os = "linux")]
    if config.memory_limit_bytes.is_some_and(|limit| limit < HUGE_PAGES_MIN_BYTES)
        && let Err(error) = rustix::thread::disable_transparent_huge_pages(true)
    {
        tracing::debug!(%error, "failed to switch off transparent huge pages");
    }
    config.cap_clients_by_fd_limit(os::raise_open_files_limit());
    // With one thread, writes and syncs run inline between requests, so an append never switches threads.
    let (mut builder, syncs) = match config.serve_threads {
        1 => (Builder::new_current_thread(), Syncs::AmongTasks),
        threads => {
            let mut builder = Builder::new_multi_thread();
            builder.worker_threads(threads);
            (builder, Syncs::OnThreads)
        }
    };
    let runtime = builder
        .global_queue_interval(GLOBAL_QUEUE_INTERVAL)
        .thread_name("worker")
        .enable_all()
        .build()
        .map_err(|error| format!("failed to start worker threads: {error}"))?;
    let options = OsOptions { read_threads: config.read_threads, syncs };
    let io = Io::os_on_own_runtime(runtime.handle().clone(), options);
    Ok((runtime, io))
}

/// Loads the configuration from all sources and starts logging.
fn configure(flags: &ServeFlags) -> Result<Config, ConfigError> {
    let started = config::collect_sources(flags.config.as_deref(), flags.settings())
        .and_then(|sources| config::load(&sources))
        .and_then(config::read_secret_files)
        .and_then(|loaded| config::check(loaded, &config::detect_machine()))
        .and_then(|mut config| {
            config.log_control = Some(logging::start(&config.log, config::timestamp_mode())?);
            Ok(config)
        });
    if started.is_err() {
        logging::start("info", config::timestamp_mode())?;
    }
    started
}

/// Installs a panic hook that exits the process, because a server with a dead task could give wrong replies.
fn exit_on_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        // Do not exit for a panic in the web console. The console is only a client of the server, so the panic ends
        // just one browser connection.
        #[cfg(feature = "console")]
        if std::thread::current().name() == Some(console::THREAD_NAME) {
            return;
        }
        std::process::exit(101);
    }));
}
