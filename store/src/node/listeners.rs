//! A member's sockets: bound before its data are touched, served once it takes part.

use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::future::join_all;
use store_config::{Config, StorageKind, Url};
use store_server::listen::{
    Security, Workers,
    waiting::{self, Waiting},
};
use store_server::rpc::Surface;
use store_server::socket::Listener;
use store_server::tasks::Tasks;
use store_server::tls::Tls;

use super::StartError;

/// Sockets that are bound and not yet served.
pub(super) struct Listeners {
    bound: Vec<(Listener, Security, Surface)>,
}

impl Listeners {
    pub(super) async fn bind(config: &Config) -> Result<Self, StartError> {
        let listen = &config.listen;
        let fixtures = match config.disk.storage {
            StorageKind::Disk => Some(config.disk.data_dir.join("fixtures/client")),
            StorageKind::Memory => None,
        };
        let peer_fixtures = fixtures.as_ref().map(|folder| folder.with_file_name("peer"));
        let peer_tls = Tls::for_peers(config, peer_fixtures.as_deref())?.map(Arc::new);
        let tls = Tls::for_clients(config, fixtures.as_deref())?.map(Arc::new);
        let surface = match listen.client_http_urls.is_empty() {
            true => Surface::Client,
            false => Surface::Grpc,
        };
        let clients = sockets(&listen.client_urls, surface);
        let http = sockets(&listen.client_http_urls, Surface::Http);
        let metrics = listen.metrics_urls.iter().map(|url| (url, false, Surface::Metrics));
        let peers = listen.peer_urls.iter().map(|url| (url, false, Surface::Peers));
        let mut bound = Vec::new();
        for (url, is_shared, surface) in clients.chain(http).chain(metrics).chain(peers) {
            let tls = if surface == Surface::Peers { &peer_tls } else { &tls };
            let security = match (url.tls(), tls) {
                (false, _) => Security::Plain,
                (true, Some(tls)) if is_shared => Security::Optional(Arc::clone(tls)),
                (true, Some(tls)) => Security::Tls(Arc::clone(tls)),
                (true, None) => {
                    return Err(StartError::Listen(format!("{url} needs a certificate and a key")));
                }
            };
            let listener = Listener::bind(url, listen).await.map_err(StartError::Listen)?;
            tracing::info!(%url, secure = url.tls(), "listening");
            bound.push((listener, security, surface));
        }
        Ok(Self { bound })
    }

    /// Tells peers that this process cannot serve yet. Returns only if there is no peer listener.
    pub(super) async fn answer_waiting(&self, state: Waiting) {
        let mut servers = Vec::new();
        for (listener, security, surface) in &self.bound {
            if *surface == Surface::Peers {
                servers.push(waiting::serve(listener, security, state));
            }
        }
        join_all(servers).await;
    }

    pub(super) fn serve(self, workers: &Workers, tasks: &Tasks) -> Vec<SocketAddr> {
        let mut addresses = Vec::new();
        for (listener, security, surface) in self.bound {
            addresses.extend(listener.address());
            if surface.serves_clients() {
                let address = listener.address().map(tracing::field::display);
                let how = match security {
                    Security::Plain => "insecurely",
                    Security::Tls(_) => "securely",
                    Security::Optional(_) => "securely and insecurely",
                };
                tracing::info!(address, "serving client traffic {how}");
            }
            tasks.spawn("acceptor", workers.acceptor(listener, security, surface));
        }
        addresses
    }
}

/// One URL for each socket of a list, and whether the list names the socket with both schemes. The
/// URL with TLS then stands for both.
fn sockets(urls: &[Url], surface: Surface) -> impl Iterator<Item = (&Url, bool, Surface)> {
    urls.iter().filter_map(move |url| {
        let is_shared =
            urls.iter().any(|other| other.tls() != url.tls() && other.shares_socket(url));
        (url.tls() || !is_shared).then_some((url, is_shared, surface))
    })
}
