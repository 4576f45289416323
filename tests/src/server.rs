//! Members on the loopback interface: our `store`, or a real etcd to compare it with.

use std::path::{Path, PathBuf};
use std::process::Command;

pub use crate::ports::free_port;
use crate::process::Process;
use crate::tools;

/// Which program serves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Program {
    /// Our own binary.
    Ours,
    /// A peer's, by its path.
    Peer(PathBuf),
}

/// A running member.
pub struct Server {
    /// The process.
    pub process: Process,
    /// `127.0.0.1:port` of the client listener.
    pub endpoint: String,
    scheme: &'static str,
    dir: PathBuf,
    program: Program,
    peer_port: u16,
    extra: Vec<String>,
}

impl Server {
    /// Starts a member on the data folder `dir` and waits until it serves.
    pub fn start(program: Program, dir: &Path, extra: &[&str]) -> Self {
        Self::start_by("http", program, dir, extra)
    }

    /// Starts a member that speaks TLS and wants certificates of `certs/ca.pem`; its own are
    /// `certs/server.pem` and `certs/server.key`.
    pub fn start_secure(program: Program, dir: &Path, certs: &Path, extra: &[&str]) -> Self {
        let file = |flag: &str, name: &str| format!("--{flag}={}", certs.join(name).display());
        let tls = [
            file("cert-file", "server.pem"),
            file("key-file", "server.key"),
            file("trusted-ca-file", "ca.pem"),
            "--client-cert-auth".to_owned(),
        ];
        let flags: Vec<&str> =
            tls.iter().map(String::as_str).chain(extra.iter().copied()).collect();
        Self::start_by("https", program, dir, &flags)
    }

    /// Starts the `count` founders of a cluster, with their data below `dir`, and waits until they serve.
    ///
    /// # Panics
    /// When `dir` cannot be made.
    pub fn start_cluster(program: &Program, dir: &Path, count: usize, extra: &[&str]) -> Vec<Self> {
        std::fs::create_dir_all(dir).expect("a folder can be made");
        let peers: Vec<_> = (0..count).map(|nth| (format!("m{nth}"), free_port())).collect();
        let all = peers.iter().map(|(name, port)| format!("{name}=http://127.0.0.1:{port}"));
        let all = all.collect::<Vec<_>>().join(",");
        let spawn = |(name, port): &(String, u16)| {
            let flags = founder(name, &format!("http://127.0.0.1:{port}"), &all, extra);
            Self::spawn("http", program.clone(), &dir.join(name), *port, flags)
        };
        let mut servers: Vec<Self> = peers.iter().map(spawn).collect();
        for server in &mut servers {
            server.process.wait_for("ready to serve client requests", 0);
        }
        servers
    }

    /// Starts the member that a cluster of one, from [`Server::start_cluster`], has added with
    /// `peer_port`, and does not wait.
    pub(crate) fn start_second(&self, peer_port: u16, extra: &[&str]) -> Self {
        let url = format!("http://127.0.0.1:{peer_port}");
        let both = format!("m0=http://127.0.0.1:{},m1={url}", self.peer_port);
        let mut flags = founder("m1", &url, &both, extra);
        flags.push("--initial-cluster-state=existing".to_owned());
        Self::spawn("http", self.program.clone(), &self.dir.with_file_name("m1"), peer_port, flags)
    }

    /// The advertised peer URL is etcd's default, since member and cluster ids derive from it.
    fn start_by(scheme: &'static str, program: Program, dir: &Path, extra: &[&str]) -> Self {
        let url = "http://localhost:2380";
        let flags = founder("default", url, &format!("default={url}"), extra);
        let mut server = Self::spawn(scheme, program, dir, free_port(), flags);
        server.process.wait_for("ready to serve client requests", 0);
        server
    }

    fn spawn(
        scheme: &'static str,
        program: Program,
        dir: &Path,
        peer_port: u16,
        extra: Vec<String>,
    ) -> Self {
        let endpoint = format!("127.0.0.1:{}", free_port());
        let url = format!("{scheme}://{endpoint}");
        let mut command = command(&program, dir, &url, peer_port, &extra);
        let process = Process::start(&mut command, &log_path(dir));
        Self { process, endpoint, scheme, dir: dir.to_path_buf(), program, peer_port, extra }
    }

    /// Starts it again on the same data and the same port, after it has ended, and does not wait.
    pub fn start_again(&mut self) {
        let mut command =
            command(&self.program, &self.dir, &self.url(), self.peer_port, &self.extra);
        self.process = Process::start(&mut command, &log_path(&self.dir));
    }

    /// [`Server::start_again`] with another program.
    pub fn start_as(&mut self, program: Program) {
        self.program = program;
        self.start_again();
    }

    /// Starts it again as [`Server::start_again`] does, and waits until it serves.
    pub fn restart(&mut self) {
        let from = self.process.output().len();
        self.start_again();
        self.process.wait_for("ready to serve client requests", from);
    }

    /// The client URL.
    pub fn url(&self) -> String {
        format!("{}://{}", self.scheme, self.endpoint)
    }
}

fn log_path(dir: &Path) -> PathBuf {
    dir.with_extension("log")
}

/// The flags that say who a member is, followed by `extra`.
fn founder(name: &str, peer_url: &str, cluster: &str, extra: &[&str]) -> Vec<String> {
    let identity =
        ["--name", name, "--initial-advertise-peer-urls", peer_url, "--initial-cluster", cluster];
    identity.iter().chain(extra).map(ToString::to_string).collect()
}

fn command(program: &Program, dir: &Path, url: &str, peer_port: u16, extra: &[String]) -> Command {
    let path = match program {
        Program::Ours => tools::ours("store"),
        Program::Peer(path) => path.clone(),
    };
    let mut command = Command::new(path);
    command
        .arg(format!("--listen-peer-urls=http://127.0.0.1:{peer_port}"))
        .arg(format!("--listen-client-urls={url}"))
        .arg(format!("--advertise-client-urls={url}"))
        .arg("--data-dir")
        .arg(dir)
        .args(extra);
    command
}
