//! The way in: ports of the host whose connections the holder passes to the node.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::control::{Bound, Port};
use crate::router::Networks;
use host::relay;

/// Connections of one port.
const CONNECTIONS_MAX: usize = 1024;

/// The ports of one session. Dropping it closes them, and their connections.
pub(crate) struct Published {
    networks: Arc<Networks>,
    open: BTreeMap<Port, Listening>,
}

struct Listening {
    address: SocketAddr,
    task: JoinSet<!>,
}

impl Published {
    pub(crate) fn new(networks: Arc<Networks>) -> Self {
        Self { networks, open: BTreeMap::new() }
    }

    /// Closes the ports that are no longer wanted, and then opens the missing ones.
    pub(crate) async fn replace(&mut self, ports: &[Port]) -> Vec<Bound> {
        let wanted = BTreeSet::from_iter(ports.to_vec());
        for (port, mut listening) in std::mem::take(&mut self.open) {
            if wanted.contains(&port) {
                self.open.insert(port, listening);
            } else {
                listening.task.shutdown().await;
            }
        }

        let mut answers = Vec::new();
        for port in ports {
            answers.push(self.listen(*port).await.map_err(|error| error.to_string()));
        }
        answers
    }

    async fn listen(&mut self, port: Port) -> std::io::Result<SocketAddr> {
        if let Some(listening) = self.open.get(&port) {
            return Ok(listening.address);
        }
        let listener = TcpListener::bind(port.host).await?;
        let address = listener.local_addr()?;

        let mut task = JoinSet::new();
        task.spawn(serve(listener, Arc::clone(&self.networks), port.node));
        self.open.insert(port, Listening { address, task });
        Ok(address)
    }
}

async fn serve(listener: TcpListener, networks: Arc<Networks>, to: SocketAddr) -> ! {
    let pass = move |client: TcpStream, _: SocketAddr| pass_in(client, Arc::clone(&networks), to);
    base::accept::serve(&listener, CONNECTIONS_MAX, pass).await
}

async fn pass_in(client: TcpStream, networks: Arc<Networks>, to: SocketAddr) -> anyhow::Result<()> {
    let server = networks.connect(to).await.inspect_err(|_| relay::reset(&client))?;
    relay::pass(client, server).await
}
