//! A member's sockets: bound before its data are touched, served once it takes part.

use std::net::SocketAddr;
use std::sync::Arc;

use super::StartError;
use crate::config::{Config, StorageKind, Url};
use crate::listen::Workers;
use crate::rpc::Surface;
use crate::socket::Listener;
use crate::tasks::Tasks;
use crate::tls::Tls;

/// Sockets that are bound and not yet served.
pub(super) struct Listeners {
    bound: Vec<(Listener, Option<Arc<Tls>>, Surface)>,
}

impl Listeners {
    pub(super) async fn bind(config: &Config) -> Result<Self, StartError> {
        let listen = &config.listen;
        let fixtures = match config.disk.storage {
            StorageKind::Disk => Some(config.disk.data_dir.join("fixtures/client")),
            StorageKind::Memory => None,
        };
        let mut places =
            listen.client_urls.iter().chain(&listen.client_http_urls).chain(&listen.metrics_urls);
        let secure = places.any(|url| url.tls());
        let peer_tls = match config.cluster.tls.as_ref() {
            Some(tls) if listen.peer_urls.iter().any(Url::tls) => {
                let fixtures = fixtures.as_ref().map(|folder| folder.with_file_name("peer"));
                Some(Arc::new(Tls::load_with(
                    &tls.listener,
                    tls.rules.clone(),
                    fixtures.as_deref(),
                )?))
            }
            _ => None,
        };
        // As in etcd, certificate files may be missing if no listener uses them.
        let tls = match listen.tls.as_ref().filter(|_| secure) {
            Some(tls) => Some(Arc::new(Tls::load(tls, fixtures.as_deref())?)),
            None => None,
        };
        let surface = match listen.client_http_urls.is_empty() {
            true => Surface::Client,
            false => Surface::Grpc,
        };
        let clients = listen.client_urls.iter().map(|url| (url, surface));
        let http = listen.client_http_urls.iter().map(|url| (url, Surface::Http));
        let metrics = listen.metrics_urls.iter().map(|url| (url, Surface::Metrics));
        let peers = listen.peer_urls.iter().map(|url| (url, Surface::Peers));
        let mut bound = Vec::new();
        for (url, surface) in clients.chain(http).chain(metrics).chain(peers) {
            let tls = if surface == Surface::Peers { &peer_tls } else { &tls };
            let tls = match (url.tls(), tls) {
                (false, _) => None,
                (true, Some(tls)) => Some(Arc::clone(tls)),
                (true, None) => {
                    return Err(StartError::Listen(format!("{url} needs a certificate and a key")));
                }
            };
            let listener = Listener::bind(url, listen).await.map_err(StartError::Listen)?;
            let secure = tls.is_some();
            tracing::info!(%url, secure, "listening");
            bound.push((listener, tls, surface));
        }
        Ok(Self { bound })
    }

    pub(super) fn serve(self, workers: &Workers, tasks: &Tasks) -> Vec<SocketAddr> {
        let mut addresses = Vec::new();
        for (listener, tls, surface) in self.bound {
            addresses.extend(listener.address());
            if surface.serves_clients() {
                let address = listener.address().map(tracing::field::display);
                let how = if tls.is_some() { "securely" } else { "insecurely" };
                tracing::info!(address, "serving client traffic {how}");
            }
            tasks.spawn("acceptor", workers.acceptor(listener, tls, surface));
        }
        addresses
    }
}
