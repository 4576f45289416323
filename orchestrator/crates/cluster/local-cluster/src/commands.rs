//! `orchestrator machine`, and the commands that a local cluster passes on to a master.

use std::ffi::OsString;
use std::io::Write as _;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context as _, bail, ensure};

use crate::layout::{self, Layout};
use crate::machine::{Ending, Machine, program};
use crate::network::{self, Network};
use crate::started::{self, Started};
use flags::Data;
use host::data_dir::DataDir;
use host::progress::Progress;
use join::Role;

/// As `status` exits for a cluster that does not run.
const NOT_RUNNING: u8 = 3;

/// The sub-commands of `machine`.
#[derive(Debug, clap::Subcommand)]
#[non_exhaustive]
pub enum Command {
    /// List the machines
    #[command(alias = "list")]
    Ls(Data),
    /// Start `up` on a machine, and wait until it is ready
    Start {
        #[command(flatten)]
        machine: Named,
        /// Further flags of `up`, for this start
        #[arg(last = true)]
        flags: Vec<String>,
    },
    /// End `up` on a machine; its pods keep running
    Stop {
        #[command(flatten)]
        machine: Named,
        /// Cut its power instead: `up` and the pods die, without closing their connections
        #[arg(long)]
        power_off: bool,
    },
    /// Run a command on a machine, e.g. `exec node-1 -- ip route` or `-- orchestrator status`
    Exec {
        #[command(flatten)]
        machine: Named,
        /// The command [default: $SHELL]
        #[arg(last = true)]
        command: Vec<OsString>,
    },
    /// Add a machine on which nothing runs, to join it by hand; prints its address
    Add(Named),
    /// Remove a machine from the cluster, with all its data
    Rm(Named),
    /// Keep the namespaces of a machine (started by the other commands)
    #[command(hide = true)]
    Hold(Named),
}

/// One machine of a local cluster.
#[derive(Debug, clap::Args)]
pub struct Named {
    /// Name of the machine, as `machine ls` shows it
    name: String,
    #[command(flatten)]
    data: Data,
}

impl Named {
    fn find(&self) -> anyhow::Result<(Layout, Machine)> {
        let layout = Layout::read(&self.data.data_dir)?;
        let machine = layout.machine(&self.name)?;
        Ok((layout, machine))
    }
}

impl Command {
    /// Runs it.
    pub fn run(&self) -> anyhow::Result<()> {
        match self {
            Self::Ls(data) => print(&table(&Layout::read(&data.data_dir)?)?),
            Self::Start { machine, flags } => block_on(start(machine, flags)),
            Self::Stop { machine, power_off } => block_on(stop(machine, *power_off)),
            Self::Exec { machine, command } => {
                let (layout, machine) = machine.find()?;
                block_on(boot(&layout, &machine))?;
                let shell = [std::env::var_os("SHELL").unwrap_or_else(|| "sh".into())];
                let (program, args) = command.split_first().unwrap_or((&shell[0], &[]));
                match machine.exec(program, args)? {}
            }
            Self::Add(machine) => block_on(add(machine)),
            Self::Rm(machine) => block_on(remove(machine)),
            Self::Hold(machine) => match machine.find()?.1.hold()? {},
        }
    }
}

/// Replaces this process by `orchestrator WORDS` on the first master that runs, or else the first.
pub fn on_master(data_dir: &Path, words: &[OsString]) -> anyhow::Result<!> {
    let layout = Layout::read(data_dir)?;
    let first = || layout.machines().into_iter().find(Machine::is_master);
    let master = layout.running_master().or_else(first).context("the cluster has no master")?;
    block_on(boot(&layout, &master))?;
    master.exec(program()?, words)
}

/// Runs a command that replaces the store, `snapshot restore` or `cluster-reset`, on the first
/// master, and has the others join it at the next `up`.
pub fn restore(data_dir: &Path, words: &[OsString]) -> anyhow::Result<ExitCode> {
    let layout = Layout::read(data_dir)?;
    let _held = DataDir::open(&layout.data_dir)?;
    let mut masters = layout.machines();
    masters.retain(|machine| machine.is_master() && machine.is_member());
    if let Some(Machine { name, .. }) = masters.iter().find(|master| master.up().is_some()) {
        bail!("{name} runs; `{}` ends it", advice::command!("machine stop {}", name));
    }
    let (first, others) = masters.split_first().context("the cluster has no master")?;
    block_on(async {
        if !first.orchestrator(&[])?.args(words).status().await?.success() {
            return Ok(ExitCode::FAILURE);
        }
        for other in others {
            other.run(&["node", "rejoin"]).await?;
            print(&format!("{} needs nothing more: it rejoins at the next `up`.\n", other.name))?;
        }
        Ok(ExitCode::SUCCESS)
    })
}

/// `status`: the machines, then what a master says. Exits with 1 also if a member does not run.
pub fn status(data_dir: &Path) -> anyhow::Result<ExitCode> {
    let layout = Layout::read(data_dir)?;
    print(&table(&layout)?)?;
    let Some(master) = layout.running_master() else {
        let path = layout.data_dir.display();
        print(&format!(
            "\nThe cluster in {path} is not running; `{}` starts it.\n",
            advice::command!("up")
        ))?;
        return Ok(ExitCode::from(NOT_RUNNING));
    };
    let said = block_on(async { Ok(master.orchestrator(&["status"])?.output().await?) })?;
    print(&format!("\n{}", String::from_utf8_lossy(&[said.stdout, said.stderr].concat())))?;
    let mut stopped = layout.machines();
    stopped.retain(|machine| machine.is_member() && machine.up().is_none());
    for Machine { name, .. } in &stopped {
        print(&format!(
            "{name} does not run; `{}` starts it.\n",
            advice::command!("machine start {}", name)
        ))?;
    }
    Ok(ExitCode::from(u8::from(!said.status.success() || !stopped.is_empty())))
}

fn table(layout: &Layout) -> anyhow::Result<String> {
    let mut rows = vec![["NAME", "ROLE", "ADDRESS", "STATE"].map(str::to_owned)];
    for machine in layout.machines() {
        let role = match machine.role {
            Some(Role::Master) => "master",
            Some(Role::Node) => "node",
            None => "-",
        };
        let state = match machine.up() {
            Some(pid) => format!("running (process {pid})"),
            None if machine.is_on() => "stopped".to_owned(),
            None => "off".to_owned(),
        };
        let address = network::address(layout, &machine)?.to_string();
        rows.push([machine.name, role.to_owned(), address, state]);
    }
    Ok(base::table::render(rows))
}

async fn boot(layout: &Layout, machine: &Machine) -> anyhow::Result<()> {
    if machine.is_on() {
        return Ok(());
    }
    let _lock = layout::lock(&layout.data_dir)?;
    Network::open(layout).await?.boot(machine).await
}

async fn start(named: &Named, flags: &[String]) -> anyhow::Result<()> {
    let (layout, machine) = named.find()?;
    let name = &machine.name;
    ensure!(
        machine.up().is_none(),
        "{name} runs; `{}` ends it",
        advice::command!("machine stop {}", name)
    );
    // Without a cluster to join it would found one of its own.
    ensure!(
        machine.is_member() || flags.iter().any(|flag| flag.starts_with("--join")),
        "{name} has not joined the cluster; add: -- --join https://MASTER:6443 --token TOKEN"
    );
    let mut progress = Progress::new();
    boot(&layout, &machine).await?;
    let flags = Vec::from_iter(flags.iter().map(String::as_str));
    Started::spawn(&machine, &flags)?.ready(&progress).await?;
    progress.done(name, "ready");
    Ok(())
}

async fn stop(named: &Named, power_off: bool) -> anyhow::Result<()> {
    let (layout, machine) = named.find()?;
    if power_off && (machine.is_on() || machine.has_processes().await) {
        let _lock = layout::lock(&layout.data_dir)?;
        return Network::open(&layout).await?.power_off(&machine).await;
    }
    started::terminate(&[machine]).await
}

async fn add(named: &Named) -> anyhow::Result<()> {
    let _lock = layout::lock(&Layout::read(&named.data.data_dir)?.data_dir)?;
    let mut layout = Layout::read(&named.data.data_dir)?;
    layout.add(&named.name, None)?;
    let machine = layout.machine(&named.name)?;
    machine.configure(&layout.flags)?;
    let network = Network::open(&layout).await?;
    let address = network.address(&machine)?;
    layout.write()?;
    network.boot(&machine).await?;
    print(&format!("{address}\n"))
}

async fn remove(named: &Named) -> anyhow::Result<()> {
    let (layout, machine) = named.find()?;
    if machine.is_member() {
        let can_remove = |other: &Machine| {
            other.name != machine.name && other.is_master() && other.up().is_some()
        };
        let master = layout.machines().into_iter().find(can_remove).context(
            "no other master runs that could take it out of the cluster; start one first",
        )?;
        // Without its `up` no pod would report its end.
        let force = machine.up().is_none().then_some("--force");
        let remove =
            ["node", "remove", &machine.name, "--abandon-volumes"].into_iter().chain(force);
        master.run(&Vec::from_iter(remove)).await?;
    }
    let _lock = layout::lock(&layout.data_dir)?;
    let mut layout = Layout::read(&layout.data_dir)?;
    Network::open(&layout).await?.release(&machine).await?;
    machine.kill_all(Ending::Purge).await?;
    let dir = machine.dir();
    std::fs::remove_dir_all(&dir).with_context(|| format!("cannot remove {}", dir.display()))?;
    layout.remove(&machine.name);
    layout.write()
}

fn block_on<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(Box::pin(work))
}

fn print(text: &str) -> anyhow::Result<()> {
    Ok(std::io::stdout().write_all(text.as_bytes())?)
}
