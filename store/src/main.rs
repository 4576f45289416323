//! The `store` command: reads flags, starts a node, stops it when told to.
//!
//! Exit codes are etcd's: 1 for what does not work, 2 for a command line that cannot be read. A
//! store that was told to stop by a signal ends by that signal once everything is put away, so that
//! its parent sees what ended it; as process 1, which the kernel does not let die by its own
//! signals, it exits with 0. Started under the name `etcd` it prints its version as etcd does, for
//! scripts that read it.

mod allocator;
mod manual;
mod notify;

use std::error::Error;
use std::ffi::OsString;
use std::io::{self, Write as _};
use std::path::Path;
use std::process::ExitCode;

use nix::sys::signal::{self as os, SaFlags, SigAction, SigHandler, SigSet, Signal};
use store::Node;
use store::config::{Config, ConfigError, LogConfig, LogOutput, Request};
use store::fault::StopReason;
use tokio::signal::unix::{self, SignalKind};

/// Read here and not in the library, so that a new commit compiles only this file again.
const COMMIT: &str = git_version::git_version!(
    args = ["--always", "--abbrev=8", "--exclude=*"],
    fallback = "unknown"
);

fn main() -> ExitCode {
    allocator::refuse_huge_pages();
    raise_open_files();
    if let Some(code) = store::offline::dispatch(std::env::args_os()) {
        return code;
    }
    if let Some(code) = manual::dispatch() {
        return code;
    }
    let name = std::env::args_os().next().unwrap_or_default();
    let as_etcd = Path::new(&name).file_name().is_some_and(|name| name == "etcd");
    match parse_request() {
        // Scripts may search the help of etcd for a flag.
        Ok(Request::Help) if !as_etcd && std::env::args_os().any(|arg| arg == "-h") => {
            print(&Config::brief_help())
        }
        Ok(Request::Help) => print(&format!("{}\n{}", Config::help(), manual::HELP)),
        Ok(Request::Version) => print(&version(as_etcd)),
        Ok(Request::Run(config, warnings)) => {
            if let Err(error) = store::logging::install(&config.log) {
                return failure(&error);
            }
            for warning in warnings {
                tracing::warn!("{warning}");
            }
            if config.disk.lock_memory
                && let Err(error) = lock_memory()
            {
                return logged_failure(&config.log, &error);
            }
            match run(*config) {
                Ok(signal) => die_by(signal),
                Err(code) => code,
            }
        }
        Err(error) => {
            let code = if matches!(error, ConfigError::Usage(_)) { 2 } else { 1 };
            print_error(&error);
            ExitCode::from(code)
        }
    }
}

/// Parses the command line and this program's environment variables. Other variables are ignored,
/// and need not be UTF-8.
fn parse_request() -> Result<Request, ConfigError> {
    let args = std::env::args_os().enumerate().skip(1);
    let args = args.map(|(nth, arg)| text(&format!("argument {nth}"), arg));
    let args = args.collect::<Result<Vec<_>, _>>()?;
    let env = std::env::vars_os().filter_map(|(key, value)| Some((key.into_string().ok()?, value)));
    let env = env.filter(|(key, _)| key.starts_with("ETCD_"));
    let env = env.map(|(key, value)| text(&key, value).map(|value| (key, value)));
    let env = env.collect::<Result<Vec<_>, _>>()?;
    Config::parse(args.into_iter(), env.into_iter())
}

/// What was given under some name. A refusal does not repeat it: it may be a secret.
fn text(name: &str, given: OsString) -> Result<String, ConfigError> {
    given.into_string().map_err(|_| ConfigError::Invalid(format!("{name} is not UTF-8")))
}

/// Each connection takes a descriptor; the usual soft limit of 1024 is there for `select`.
fn raise_open_files() {
    use nix::sys::resource::{Resource, getrlimit, setrlimit};
    if let Ok((_, hard)) = getrlimit(Resource::RLIMIT_NOFILE) {
        let _ = setrlimit(Resource::RLIMIT_NOFILE, hard, hard);
    }
}

/// Runs until a signal arrives; returns that signal, or the exit code of a failure.
fn run(mut config: Config) -> Result<Signal, ExitCode> {
    let log = config.log.clone();
    let failure = |error: &dyn Error| logged_failure(&log, error);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| failure(&error))?;
    let ended = runtime.block_on(async {
        tracing::info!(
            name = config.member.name,
            "data-dir" = %config.disk.data_dir.display(),
            "etcd-version" = store::SERVER_VERSION,
            "store-version" = env!("CARGO_PKG_VERSION"),
            "heartbeat-interval" = ?config.raft.heartbeat,
            "election-timeout" = ?config.raft.election_timeout,
            "snapshot-count" = config.disk.snapshot_count,
            "snapshot-catchup-entries" = config.cluster.catch_up_entries,
            "starting the store"
        );
        // Before anything that may take long: what process 1 does not listen for, the kernel drops.
        let mut signals = Signals::listen().map_err(|error| failure(&error))?;
        loop {
            if let Some(signal) = serve(config.clone(), &mut signals).await? {
                return Ok(signal);
            }
            // Repeating --force-new-cluster would remove the members that were added since.
            config.cluster.force_new_cluster = false;
        }
    });
    // A start that was given up may still be reading data.
    runtime.shutdown_background();
    base::repeats::flush();
    ended
}

/// Runs a node until a signal arrives. `None` if it has stopped to be repaired by the next start.
async fn serve(config: Config, signals: &mut Signals) -> Result<Option<Signal>, ExitCode> {
    let log = config.log.clone();
    let node = tokio::select! {
        started = Node::start(config) => started.map_err(|error| logged_failure(&log, &error))?,
        received = signals.next() => {
            // To end in the midst of a start costs no more than a power cut.
            let signal = received.as_str();
            tracing::info!(signal, "received signal before the start was done");
            return Ok(Some(received));
        }
    };
    let ready = async {
        node.ready().await;
        notify::notify_systemd(notify::READY);
        std::future::pending().await
    };

    let outcome = tokio::select! {
        received = signals.next() => {
            tracing::info!(signal = received.as_str(), "received signal; shutting down");
            notify::notify_systemd(notify::STOPPING);
            Ok(Some(received))
        }
        stopped = node.stopped() => match stopped {
            StopReason::Repair => {
                tracing::warn!("restarting to replace this member's damaged files");
                Ok(None)
            }
            StopReason::Removed => {
                tracing::error!(reason = Node::REMOVED, "the store cannot go on");
                // As etcd: a supervisor that restarts on failure is not to bring it back.
                Err(ExitCode::SUCCESS)
            }
            StopReason::Failed(reason) => {
                tracing::error!(reason, "the store cannot go on");
                Err(ExitCode::FAILURE)
            }
        },
        never = ready => never,
        never = allocator::release_freed_memory() => match never {},
    };
    node.shutdown().await;
    if outcome.is_ok() {
        tracing::info!("stopped");
    }
    outcome
}

/// The signals that stop the store.
struct Signals {
    terminate: unix::Signal,
    interrupt: unix::Signal,
}

impl Signals {
    fn listen() -> io::Result<Self> {
        let terminate = unix::signal(SignalKind::terminate())?;
        Ok(Self { terminate, interrupt: unix::signal(SignalKind::interrupt())? })
    }

    async fn next(&mut self) -> Signal {
        tokio::select! {
            _ = self.terminate.recv() => Signal::SIGTERM,
            _ = self.interrupt.recv() => Signal::SIGINT,
        }
    }
}

/// Ends the process as the signal would have.
fn die_by(signal: Signal) -> ExitCode {
    if std::process::id() == 1 {
        return ExitCode::SUCCESS;
    }
    let default = SigAction::new(SigHandler::SigDfl, SaFlags::empty(), SigSet::empty());
    #[expect(unsafe_code, reason = "restores a default action, at the very end")]
    // SAFETY: no handler is installed, so none can do what a handler may not.
    let restored = unsafe { os::sigaction(signal, &default) };
    match restored.and_then(|_| os::raise(signal)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => failure(&error),
    }
}

/// Why `--memory-mlock` cannot be had.
#[derive(Debug, thiserror::Error)]
#[error(
    "--memory-mlock: cannot lock memory; raise the limit (LimitMEMLOCK=infinity) or leave it out"
)]
struct LockError(#[source] nix::Error);

/// Keeps every page of the process in memory, those to come included.
fn lock_memory() -> Result<(), LockError> {
    use nix::sys::mman::{MlockAllFlags, mlockall};
    mlockall(MlockAllFlags::MCL_CURRENT | MlockAllFlags::MCL_FUTURE).map_err(LockError)
}

/// Scripts read the first line. Under etcd's name there are four, which begin as etcd's do.
fn version(as_etcd: bool) -> String {
    let api = store::SERVER_VERSION;
    let own = env!("CARGO_PKG_VERSION");
    let os = std::env::consts::OS;
    let arch = std::env::consts::ARCH;
    if !as_etcd {
        return format!(
            "etcd Version: {api}\nstore Version: {own}\nLanguage: Rust\nOS/Arch: {os}/{arch}\n\
             Git SHA: {COMMIT}\n"
        );
    }
    let arch = match arch {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    format!(
        "etcd Version: {api}\nGit SHA: store-{own}-{COMMIT}\nGo Version: none (Rust)\n\
         Go OS/Arch: {os}/{arch}\n"
    )
}

fn print(text: &str) -> ExitCode {
    match io::stdout().write_all(text.as_bytes()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

/// Reports a fatal error after logging is set up: to a log file too, and to standard error only
/// once.
fn logged_failure(log: &LogConfig, error: &dyn Error) -> ExitCode {
    let is_kept = log.outputs.iter().any(|output| matches!(output, LogOutput::File(_)));
    if is_kept {
        tracing::error!(error = store::logging::in_full(error), "the store cannot start");
    }
    if !(is_kept && log.outputs.contains(&LogOutput::Stderr)) {
        print_error(error);
    }
    ExitCode::FAILURE
}

fn failure(error: &dyn Error) -> ExitCode {
    print_error(error);
    ExitCode::FAILURE
}

/// Prints one line on standard error.
fn print_error(error: &dyn Error) {
    let _ = writeln!(io::stderr(), "store: {}", store::logging::in_full(error));
}
