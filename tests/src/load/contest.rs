//! Those who are compared, all on the same disk: our store, etcd, and the limit.
//!
//! While one is measured the others are stopped by signal, so that nobody's background work falls
//! on another's figures.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use super::endpoint::{Endpoint, TlsFiles};
use super::failure::Failure;
use super::limit;
use super::members::{self, Members};
use super::meter::{Reading, Subject};
use crate::process::Process;
use crate::server::{Program, free_port};
use crate::tools;

/// Who is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Who {
    /// Our store
    Ours,
    /// etcd 3.7, or 3.4 where there is no other
    Etcd,
    /// The echo server with one group fsync
    Limit,
}

impl Who {
    /// Its name in the table.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ours => "ours",
            Self::Etcd => "etcd",
            Self::Limit => "limit",
        }
    }
}

/// A quota that no measurement reaches; the default of 2 GiB might be.
const QUOTA: &str = "--quota-backend-bytes=8589934592";

/// How long one is left alone after it goes on, so that its timers settle.
const SETTLE: Duration = Duration::from_millis(300);

/// Who is compared, and how the stores among them are started.
#[derive(Clone, Debug, clap::Args)]
pub struct Servers {
    /// Who is compared; the limit takes part in the jobs that it can do
    #[arg(long, value_delimiter = ',', default_value = "ours,etcd,limit")]
    pub against: Vec<Who>,
    /// Members of each store and of the limit; CPU and memory are those of all together
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=7))]
    pub members: u8,
    /// A flag for both stores, such as `--flag=--election-timeout=300`; may be given several times
    #[arg(long = "flag", value_name = "FLAG", allow_hyphen_values = true)]
    pub flags: Vec<String>,
}

impl Servers {
    /// The servers in `against`, and the `store` of an earlier release.
    pub(super) fn sides(&self, baseline: Option<&Path>) -> Vec<Side> {
        let baseline = baseline.map(|path| Side {
            name: BASELINE,
            who: Who::Ours,
            program: Some(Program::Peer(path.to_path_buf())),
        });
        self.against.iter().map(|who| Side::new(*who)).chain(baseline).collect()
    }

    pub(super) fn store_flags(&self) -> Vec<&str> {
        [QUOTA].into_iter().chain(self.flags.iter().map(String::as_str)).collect()
    }
}

/// The name of an earlier release of ours in the table.
pub(super) const BASELINE: &str = "baseline";

/// A contestant before its start.
pub(super) struct Side {
    pub(super) name: &'static str,
    who: Who,
    /// `None` for the limit.
    pub(super) program: Option<Program>,
}

impl Side {
    fn new(who: Who) -> Self {
        let etcd = || tools::theirs("etcd-3.7").unwrap_or_else(|| tools::required("etcd-3.4"));
        let program = match who {
            Who::Ours => Some(Program::Ours),
            Who::Etcd => Some(Program::Peer(etcd())),
            Who::Limit => None,
        };
        Self { name: who.name(), who, program }
    }
}

/// One that runs.
pub struct Contestant {
    /// Which.
    pub who: Who,
    pub(super) name: &'static str,
    running: Running,
    dir: PathBuf,
}

enum Running {
    Store(Members),
    Limit { processes: Vec<Process>, url: String },
}

impl Running {
    /// Starts the limit's followers, and then its leader.
    fn limit(dir: &Path, members: u8, value_size: usize) -> Self {
        std::fs::create_dir_all(dir).expect("the limit's folder can be made");
        let program = std::env::current_exe().expect("this program has a path");
        let mut processes = Vec::new();
        let mut start = |nth: u8, flags: &[String]| {
            let (listen, data) = (format!("127.0.0.1:{}", free_port()), dir.join(nth.to_string()));
            let mut command = Command::new(&program);
            command.args(["limit", "--listen", &listen, "--dir"]).arg(&data).args(flags);
            let log = data.with_extension("log");
            std::fs::write(&log, "").expect("the output of an earlier run can be emptied");
            let mut process = Process::start(&mut command, &log);
            process.wait_for(limit::READY, 0);
            processes.push(process);
            listen
        };

        let mut flags = vec![format!("--value-size={value_size}")];
        for nth in 1..members {
            flags.push(format!("--follower={}", start(nth, &["--follow".to_owned()])));
        }
        let url = format!("http://{}", start(0, &flags));
        Self::Limit { processes, url }
    }
}

impl Contestant {
    /// Starts it on a folder of its own below `dir`.
    ///
    /// # Panics
    /// When it does not start.
    pub fn start(who: Who, servers: &Servers, dir: &Path, value_size: usize) -> Self {
        Self::start_side(Side::new(who), servers, dir, value_size)
    }

    pub(super) fn start_side(side: Side, servers: &Servers, dir: &Path, value_size: usize) -> Self {
        let Side { name, who, program } = side;
        let (data, flags) = (dir.join(name), servers.store_flags());
        let running = match program {
            Some(program) => {
                Running::Store(Members::start(program, &data, servers.members.into(), &flags))
            }
            None => Running::limit(&data, servers.members, value_size),
        };
        Self { who, name, running, dir: dir.to_path_buf() }
    }

    /// Waits until all its members serve, and tells where a load goes.
    ///
    /// # Errors
    /// When they do not.
    pub async fn endpoint(&mut self, route: Route) -> Result<Endpoint, Failure> {
        match &mut self.running {
            Running::Limit { url, .. } => Endpoint::new(url, &TlsFiles::default()),
            Running::Store(store) => {
                store.settle().await?;
                members::endpoint(match route {
                    Route::Leader => &store.servers[..1],
                    Route::All => &store.servers,
                })
            }
        }
    }

    /// Its members, for a job that kills some.
    ///
    /// # Errors
    /// When there are fewer than `least`.
    pub fn members(&mut self, least: usize) -> Result<&mut Members, Failure> {
        match &mut self.running {
            Running::Store(store) if store.servers.len() >= least => Ok(store),
            _ => Err(Failure::Endpoint(format!("this job needs --members {least} or more"))),
        }
    }

    fn processes(&self) -> Vec<&Process> {
        match &self.running {
            Running::Store(store) => store.servers.iter().map(|server| &server.process).collect(),
            Running::Limit { processes, .. } => processes.iter().collect(),
        }
    }

    /// What its use of the machine is read from.
    pub fn subject(&self) -> Subject {
        let pids = self.processes().into_iter().map(Process::pid).collect();
        Subject { pids, dir: Some(self.dir.clone()) }
    }

    /// Waits until it has done what it has put off, a minute at most, and says how long that took.
    pub fn rest(&self) -> Duration {
        rest(&self.subject())
    }

    /// Stops it in its tracks.
    pub fn freeze(&self) {
        self.processes().iter().for_each(|process| process.signal(Signal::SIGSTOP));
    }

    /// Lets it go on.
    pub fn thaw(&self) {
        self.processes().iter().for_each(|process| process.signal(Signal::SIGCONT));
        std::thread::sleep(SETTLE);
    }
}

/// Waits until the processes are idle, a minute at most, and returns how long that took.
pub(super) fn rest(subject: &Subject) -> Duration {
    /// Longer than an idle store waits before it writes a memtable, unless that is nearly empty.
    const QUIET: Duration = Duration::from_millis(2500);
    let began = Instant::now();
    loop {
        let (took, before) = (began.elapsed(), Reading::now(subject));
        std::thread::sleep(QUIET);
        if Reading::since(subject, before).cpu < QUIET / 15 || took.as_secs() >= 60 {
            return took;
        }
    }
}

/// Which members of a cluster the clients connect to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Route {
    /// The leader
    Leader,
    /// Each member in turn
    All,
}
