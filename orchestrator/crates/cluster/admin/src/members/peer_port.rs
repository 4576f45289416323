//! The port on which members reach each other, with mutual TLS under the store's CA.
//!
//! The store binds its sockets only when it starts, and a restart would fail requests. So a member
//! that is alone listens for peers on a Unix socket, and when a second master comes, the port is
//! opened and relayed to that socket. From its next start on the member listens on the port itself.

use std::fs::File;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use anyhow::{Context as _, bail};
use tokio::net::{TcpListener, UnixStream};
use tokio::sync::{Mutex, SetOnce};

use host::bind;
use tasks::Tasks;

use crate::datastore::backend::Waiting;

const SOCKET: &str = "store-peers.sock";
/// Each peer needs a few. The store closes those that do not finish their handshake.
const CONNECTIONS_MAX: usize = 256;

/// The peer port, open or not. The relay ends when this is dropped.
#[derive(Debug)]
pub(crate) struct PeerPort {
    listen: SocketAddr,
    advertise: Option<IpAddr>,
    /// The socket's directory, and a path through that descriptor: an address has 107 bytes at most.
    socket: OnceLock<(File, PathBuf)>,
    opening: Mutex<()>,
    opened: SetOnce<()>,
    relay: Tasks,
}

impl PeerPort {
    pub(crate) fn new(listen: SocketAddr, advertise: Option<IpAddr>) -> Self {
        Self {
            listen,
            advertise,
            socket: OnceLock::new(),
            opening: Mutex::new(()),
            opened: SetOnce::new(),
            relay: Tasks::new(),
        }
    }

    /// The URL at which the others reach this member; `None` while the machine has no address.
    pub(crate) fn url(&self) -> Option<String> {
        self.advertise.map(|ip| format!("https://{}", SocketAddr::new(ip, self.listen.port())))
    }

    /// The URL for a store that is to listen on the port itself.
    pub(crate) fn direct(&self) -> anyhow::Result<String> {
        // The port is bound here only as a check, whose error names the flag.
        let is_gone = |error: &io::Error| error.kind() == io::ErrorKind::AddrNotAvailable;
        match bind("--store-peer-port", self.listen) {
            Err(error) if error.downcast_ref().is_some_and(is_gone) => {
                bail!(Waiting(format!(
                    "this machine no longer has the address {}",
                    self.listen.ip()
                )))
            }
            bound => drop(bound?),
        }

        let _ = self.opened.set(());
        Ok(format!("https://{}", self.listen))
    }

    /// The URL for a store that is alone; `None` if the disk takes no socket.
    pub(crate) fn standby(&self, data_dir: &Path) -> Option<String> {
        let dir = File::open(data_dir).ok()?;
        let path = PathBuf::from(format!("/proc/self/fd/{}/{SOCKET}", dir.as_raw_fd()));
        let _ = std::fs::remove_file(&path);

        // Try to create the socket first, since the store would not start if it could not.
        std::os::unix::net::UnixListener::bind(&path).ok()?;
        std::fs::remove_file(&path).ok()?;
        Some(format!("unixs://{}", self.socket.get_or_init(|| (dir, path)).1.display()))
    }

    /// Opens the port, unless it is open.
    pub(crate) async fn open(&self) -> anyhow::Result<()> {
        let _alone = self.opening.lock().await;
        if self.is_open() {
            return Ok(());
        }

        let (_, socket) = self.socket.get().with_context(|| {
            format!("{SOCKET} could not be made in the data directory; mend that and restart `up`")
        })?;
        let listener = bind("--store-peer-port", self.listen)?;
        logging::info!(address = %self.listen, "opened the store's peer port");
        self.relay.spawn_transient(Box::pin(relay(listener, socket.clone())));
        let _ = self.opened.set(());
        Ok(())
    }

    pub(crate) fn number(&self) -> u16 {
        self.listen.port()
    }

    pub(crate) fn is_open(&self) -> bool {
        self.opened.initialized()
    }

    /// Returns once the port is open.
    pub(crate) async fn opened(&self) {
        self.opened.wait().await;
    }
}

impl Drop for PeerPort {
    fn drop(&mut self) {
        self.relay.stop();
    }
}

/// Copies the bytes of each connection to and from the store, which terminates TLS.
async fn relay(listener: TcpListener, socket: PathBuf) {
    let serving = base::accept::serve(&listener, CONNECTIONS_MAX, |mut peer, _| {
        let store = UnixStream::connect(socket.clone());
        async move {
            let _ = peer.set_nodelay(true);
            tokio::io::copy_bidirectional(&mut peer, &mut store.await?).await
        }
    });
    match serving.await {}
}
