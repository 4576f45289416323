//! An API server and its store, as two processes on the loopback interface.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use http::Method;
use nix::sys::signal::Signal;
use tempfile::TempDir;
use tests::authority::Authority;
use tests::load::endpoint::{Endpoint, TlsFiles};
use tests::load::failure::Failure;
use tests::load::meter;
use tests::process::Process;
use tests::server::{Program, Server, free_port};
use tests::tools;

use super::client::Client;

const START_TIMEOUT: Duration = Duration::from_secs(120);

/// Whose API server and store.
#[derive(Clone, Copy, Debug)]
pub(super) enum Vendor {
    Ours,
    Upstream,
}

/// Both processes, which end with it.
pub(super) struct Servers {
    api: Process,
    store: Server,
    port: u16,
    dir: TempDir,
}

impl Servers {
    /// Starts them without data and waits for `/readyz`.
    pub(super) async fn start(vendor: Vendor) -> Result<Self, Failure> {
        let (dir, port, begin) = (tempfile::tempdir()?, free_port(), Instant::now());
        let program = match vendor {
            Vendor::Ours => Program::Ours,
            Vendor::Upstream => Program::Peer(tools::required("etcd-3.7")),
        };
        let store = Server::start(program, &dir.path().join("store"), &[]);
        let data = dir.path().join("api");
        let mut command = match vendor {
            Vendor::Ours => ours(&data, &store, port),
            Vendor::Upstream => upstream(&data.join("pki"), &store, port)?,
        };
        let api = Process::start(&mut command, &dir.path().join("api.log"));
        let mut servers = Self { api, store, port, dir };
        while let Err(failure) = servers.ready().await {
            if servers.api.ended().is_some() || begin.elapsed() > START_TIMEOUT {
                return Err(Failure::Late(format!("{failure}\n{}", servers.api.output())));
            }
            // Accurate to 2 %, without keeping a slow starter busy with handshakes.
            tokio::time::sleep(begin.elapsed() / 50).await;
        }
        Ok(servers)
    }

    async fn ready(&self) -> Result<usize, Failure> {
        self.connect().await?.call(Method::GET, "/readyz", String::new()).await
    }

    /// A new connection of an administrator. A token, since kube-apiserver would verify a client
    /// certificate for every request.
    pub(super) async fn connect(&self) -> Result<Client, Failure> {
        let pki = self.dir.path().join("api/pki");
        let files = TlsFiles { cacert: Some(pki.join("ca.crt")), ..TlsFiles::default() };
        let endpoint = Endpoint::new(&format!("https://127.0.0.1:{}", self.port), &files)?;
        Client::connect(&endpoint, std::fs::read_to_string(pki.join("admin-token"))?.trim()).await
    }

    fn processes(&self) -> impl Iterator<Item = &Process> {
        [&self.store.process, &self.api].into_iter()
    }

    pub(super) fn signal(&self, signal: Signal) {
        self.processes().for_each(|process| process.signal(signal));
    }

    pub(super) fn cpu(&self) -> Duration {
        self.processes().map(|process| meter::cpu(process.pid())).sum()
    }

    pub(super) fn resident(&self) -> u64 {
        self.processes().map(|process| meter::resident(process.pid())).sum()
    }
}

fn ours(data: &Path, store: &Server, port: u16) -> Command {
    let mut command = Command::new(tools::ours("orchestrator"));
    tools::without_settings(&mut command);
    command.args(["apiserver", "--api-address=127.0.0.1", &format!("--api-port={port}")]);
    command.args(["--store-endpoints", &store.url(), "--data-dir"]).arg(data);
    command
}

/// Its credentials get the file names that ours have.
fn upstream(pki: &Path, store: &Server, port: u16) -> Result<Command, Failure> {
    let program = tools::theirs("kube-apiserver").ok_or_else(|| {
        Failure::NotBuilt("run `tests/tools/kubernetes target/tools kube-apiserver`".to_owned())
    })?;
    std::fs::create_dir_all(pki)?;
    Authority::new(&pki.join("ca.crt")).sign_nameless(&pki.join("server"));
    let token = format!("{:032x}", rand::random::<u128>());
    std::fs::write(pki.join("tokens.csv"), format!("{token},admin,admin,system:masters\n"))?;
    std::fs::write(pki.join("admin-token"), token)?;
    let mut command = Command::new(program.canonicalize()?);
    command.current_dir(pki).args([
        &format!("--etcd-servers={}", store.url()),
        &format!("--secure-port={port}"),
        "--bind-address=127.0.0.1",
        "--advertise-address=127.0.0.1",
        "--endpoint-reconciler-type=none",
        "--tls-cert-file=server.pem",
        "--tls-private-key-file=server.key",
        "--token-auth-file=tokens.csv",
        "--authorization-mode=Node,RBAC",
        "--service-account-issuer=https://kubernetes.default.svc",
        "--service-account-key-file=server.pem",
        "--service-account-signing-key-file=server.key",
        "--service-cluster-ip-range=10.96.0.0/16",
    ]);
    Ok(command)
}
