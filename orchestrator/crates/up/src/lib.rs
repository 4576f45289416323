//! `orchestrator up`: a whole cluster in one process.
//!
//! ```text
//! flags ─ config ─▶ data directory ─▶ certificates ─▶ store ─▶ API server ─▶ scheduler, controllers
//!                                                                    └─▶ kubelet, proxy ─▶ node Ready
//! ```
//!
//! Each step is one line on the terminal. Problems with the machine (not root, ports, address
//! ranges, the data directory) are detected before the store is opened. After that the process
//! waits for the first of: Ctrl-C, SIGTERM, a part that fails, a change of the machine. After such
//! a change it starts all parts anew, and they adopt the running pods.
//!
//! Stopping goes backwards. Ctrl-C first stops the controllers, which would replace a stopping pod,
//! then the pods, gracefully; their objects stay, so the next `up` starts them again. A second
//! Ctrl-C, or SIGTERM, leaves the containers running: they belong to their shims, and the next `up`
//! adopts them. While the machine shuts down, SIGTERM stops the pods too (`signals.rs`).

mod access;
mod addons;
mod agent;
pub mod args;
mod backend;
pub mod check;
mod claim;
mod cluster;
pub mod config;
mod controller_flags;
pub mod data_dir;
mod deprecated;
pub mod down;
mod exposure;
mod federating;
mod flow_control_flags;
pub mod footprint;
mod history_flags;
mod host;
mod host_watch;
pub mod joining;
pub mod local;
mod log_flags;
mod maintenance;
pub mod members;
pub mod monitoring;
pub mod network;
mod master_tunnels;
mod node;
mod node_flags;
mod node_name;
mod notify;
mod oom;
pub mod options;
mod pod_flags;
mod process;
mod progress;
mod range_change;
pub mod ranges;
pub mod record;
mod reserve;
pub mod root;
pub mod secrets_encrypt;
mod settings;
mod services;
mod shared_keys;
mod signals;
pub mod snapshot;
mod stall;
pub mod standalone;
pub mod status;
pub mod token;
mod vip;

use std::time::Duration;

use agent::Agent;
use anyhow::Context as _;
use config::Config;
use data_dir::DataDir;
use nix::sys::stat::{Mode, umask};
use options::UpOptions;
use process::{Outcome, Process};
use progress::Progress;

#[expect(deprecated, reason = "keeps the released paths")]
pub use crate::deprecated::alone;

/// The log, in the data directory.
const LOG_FILE: &str = "orchestrator.log";
/// How long a restart waits for the threads of the run before.
const THREADS_TIMEOUT: Duration = Duration::from_secs(10);

/// [`run_with`] the default options.
pub fn run(args: args::Up) -> anyhow::Result<()> {
    run_with(args, &UpOptions::default())
}

/// Runs a cluster until it is asked to stop.
pub fn run_with(args: args::Up, options: &UpOptions) -> anyhow::Result<()> {
    // Pods must be able to read the files that are made for them.
    umask(Mode::S_IWGRP | Mode::S_IWOTH);
    let host_name = host::name().context("cannot read the host name")?;
    let named = args.node_name.clone();
    let mut config = Config::new(node_name::with_recorded(args), &host_name)?;
    options.check()?;
    logging::filter(&config.log_level)?;
    if config.node.is_some() {
        root::require("a node (leave it out with --no-node)")?;
    }
    let mut progress = Progress::new();
    let data = DataDir::open(&config.data_dir)?;
    snapshot::finish_restore(data.path())?;
    federating::check(&config, &options.hub)?;
    config.node_name = node_name::resolve(named.as_deref(), data.path(), &host_name)?;
    oom::protect();
    logging::to_file(&data.path().join(LOG_FILE), &backend::log_level(&config.log_level))?;
    let (version, path) = (env!("CARGO_PKG_VERSION"), data.path().display());
    progress.print(&format!("orchestrator {version}, data in {path}, log in {LOG_FILE} there"));
    let threads = runtime()?;
    let joined =
        threads.block_on(Box::pin(joining::ensure(&options.join, &config, &mut progress)))?;
    if joined.is_some_and(|membership| membership.role == join::Role::Node) {
        let mut agent = threads.block_on(Agent::start(&config, options, &data, &progress))?;
        return serve(threads, progress, async |progress| Box::pin(agent.serve(progress)).await);
    }
    let mut process = threads.block_on(Process::start(&config, options, &data, &mut progress))?;
    serve(threads, progress, async |progress| {
        let serve = async |progress: &mut Progress| Box::pin(process.serve(progress)).await;
        reserve::keep(&config, data.path(), progress, serve).await
    })
}

/// Runs the parts of a master or a node, again after each change that restarts them.
fn serve(
    mut threads: tokio::runtime::Runtime,
    mut progress: Progress,
    mut run: impl AsyncFnMut(&mut Progress) -> anyhow::Result<Outcome>,
) -> anyhow::Result<()> {
    loop {
        match threads.block_on(run(&mut progress)) {
            Ok(Outcome::Restart(reason)) => {
                logging::info!("restarting: {reason}");
                progress = Progress::new();
                progress.print(&format!("Restarting, as {reason}; pods keep running."));
                // With the runtime goes every task of the last run, and every socket that it held.
                std::mem::replace(&mut threads, runtime()?).shutdown_timeout(THREADS_TIMEOUT);
            }
            outcome => {
                if let Err(error) = &outcome {
                    logging::error!("{error:#}");
                }
                // A task still blocking a pool thread must not keep the process alive.
                threads.shutdown_background();
                return outcome.map(drop);
            }
        }
    }
}

/// The runtime of every role with more than one task.
pub fn runtime() -> anyhow::Result<tokio::runtime::Runtime> {
    raise_open_files();
    tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .context("cannot start worker threads")
}

/// Watches and connections each take a descriptor; the usual soft limit of 1024 is for `select`.
fn raise_open_files() {
    use nix::sys::resource::{Resource, getrlimit, setrlimit};
    if let Ok((_, hard)) = getrlimit(Resource::RLIMIT_NOFILE) {
        let _ = setrlimit(Resource::RLIMIT_NOFILE, hard, hard);
    }
}
