//! `port-forward`: listens on this machine, and connects each client to a port of a pod.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use futures_util::FutureExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use user_client::port_forward::{self, relay};
use user_client::{Client, Error, Options};

use crate::change::print_result;
use crate::exec::choose;
use crate::flags::duration;
use crate::{print, print_error};

/// Of one listener. Further ones wait until one ends.
const CONNECTIONS_MAX: usize = 256;

const EXAMPLES: &str = "\
It runs until Ctrl-C, or until a connection finds the pod gone.

Examples:
  orchestrator port-forward web-0 8080
  orchestrator port-forward service/web 8080:80 8443:https
  orchestrator port-forward deployment/web :8080      # on any free port";

/// Listen on ports of this machine, and pass their connections to a pod
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// A pod, or TYPE/NAME of a workload or Service for one of its pods
    #[arg(value_name = "POD")]
    pod: String,
    /// The pod's port by number or name; for a Service, the Service's port
    #[arg(value_name = "[LOCAL:]REMOTE", required = true)]
    ports: Vec<String>,
    /// The addresses to listen on. Whoever can reach them reaches the pod
    #[arg(long, value_name = "IP,...", value_delimiter = ',', default_value = "localhost")]
    address: Vec<String>,
    /// How long to wait for a workload that has no pod yet
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = duration)]
    pod_running_timeout: Duration,
    #[command(flatten)]
    pub(crate) options: Options,
}

/// Where the connections of a listener go.
#[derive(Clone)]
struct Forward {
    client: Client,
    path: String,
    local: u16,
    /// Takes an error after which no other connection would succeed.
    fatal: mpsc::Sender<Error>,
}

impl Args {
    pub(crate) async fn run(self) -> Result<ExitCode> {
        let client = Client::connect(&self.options).await?;
        let named = choose::named(&client, &self.pod).await?;
        let service = (named.kind() == "Service").then(|| named.clone());
        let (pod, _) = choose::pod_of(&client, named, &self.pod, self.pod_running_timeout).await?;
        let mut pairs = Vec::new();
        for word in &self.ports {
            let (local, remote) = port_forward::resolve(word, &pod, service.as_ref())?;
            pairs.push((local, remote, port_forward::path(&pod, remote)?));
        }
        let (fatal, mut failures) = mpsc::channel(1);
        let mut interrupt =
            tokio::signal::unix::signal(tokio::signal::unix::SignalKind::interrupt())?;
        let mut servers = Vec::new();
        let mut lines = String::new();
        for (local, remote, path) in pairs {
            for listener in self.listen(local).await? {
                let address = listener.local_addr()?;
                lines += &format!("Forwarding from {address} -> {remote}\n");
                let client = client.clone();
                let path = path.clone();
                let fatal = fatal.clone();
                let forward = Forward { client, path, local: address.port(), fatal };
                servers.push(forward.serve(listener).boxed_local());
            }
        }
        print_result(&lines)?;
        tokio::select! {
            _ = futures_util::future::select_all(servers) => Ok(ExitCode::FAILURE),
            Some(error) = failures.recv() => bail!("lost connection to pod: {}", error.message()),
            _ = interrupt.recv() => Ok(ExitCode::SUCCESS),
        }
    }

    /// A listener for each address, all on one port. `localhost` is 127.0.0.1, and ::1 if the machine
    /// has that.
    async fn listen(&self, mut port: u16) -> Result<Vec<TcpListener>> {
        let mut addresses: Vec<(IpAddr, bool)> = Vec::new();
        for word in &self.address {
            match word.parse() {
                Ok(address) => addresses.push((address, true)),
                Err(_) if word == "localhost" => addresses.extend([
                    (Ipv4Addr::LOCALHOST.into(), true),
                    (Ipv6Addr::LOCALHOST.into(), false),
                ]),
                Err(_) => bail!("{word} is not a valid IP"),
            }
        }
        let mut listeners = Vec::new();
        for (address, is_required) in addresses {
            let address = SocketAddr::new(address, port);
            let bound = TcpListener::bind(address).await;
            if bound.is_ok() || is_required {
                let listener = bound.with_context(|| format!("unable to listen on {address}"))?;
                port = listener.local_addr()?.port();
                listeners.push(listener);
            }
        }
        Ok(listeners)
    }
}

impl Forward {
    async fn serve(self, listener: TcpListener) {
        base::accept::serve(&listener, CONNECTIONS_MAX, |local, _| self.clone().connect(local))
            .await;
    }

    async fn connect(self, local: TcpStream) {
        let _ = print::data(&format!("Handling connection for {}\n", self.local));
        match self.client.websocket(&self.path).await {
            Ok(connection) => {
                if let Err(error) = relay(local, connection).await {
                    print_error(&error);
                }
            }
            Err(error) if matches!(error.code(), Some(401 | 403 | 404)) => {
                let _ = self.fatal.try_send(error);
            }
            Err(error) => print_error(&error.into()),
        }
    }
}
