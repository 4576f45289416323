//! Asks the member at a peer port who it is, and where the others are. That needs neither a quorum
//! nor a store on this machine.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use proto::peer::MembersRequest;
use proto::peer::peer_client::PeerClient;
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint, Identity};

use host::data_dir::PKI;

/// The time limit for connecting. It is short, since a start waits so long for a machine that is
/// off.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_millis(400);
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// What one member knows.
#[derive(Debug)]
pub(crate) struct PeerView {
    pub(crate) cluster_id: u64,
    /// The id of the member that answers; `None` if it runs an earlier release.
    pub(crate) own_id: Option<u64>,
    /// The peer addresses of all members, by id.
    pub(crate) members: BTreeMap<u64, SocketAddr>,
}

/// The address in a peer URL, which is `https://IP:PORT`.
pub(crate) fn peer_address(url: &str) -> Option<SocketAddr> {
    url.strip_prefix("https://")?.parse().ok()
}

/// Asks the member at `address`; `None` unless one answers with a certificate of the store's CA for
/// that address.
#[tasks::boxed]
pub(crate) async fn ask(data_dir: &Path, address: SocketAddr) -> Option<PeerView> {
    let files = pki::store_client_files(&data_dir.join(PKI)).ok()?;
    let [ca, certificate, key] = files.map(|path| std::fs::read(path).ok());
    // The URL has an IPv6 address in brackets, which TLS does not take as a name.
    let tls = ClientTlsConfig::new()
        .domain_name(address.ip().to_string())
        .ca_certificate(Certificate::from_pem(ca?))
        .identity(Identity::from_pem(certificate?, key?));
    let endpoint =
        Endpoint::from_shared(format!("https://{address}")).ok()?.tls_config(tls).ok()?;

    let mut request = tonic::Request::new(MembersRequest {});
    // Every version of the protocol has this call.
    request.metadata_mut().insert("store-peer-protocol", 1_u32.into());
    request.metadata_mut().insert("store-peer-protocol-newest", u32::MAX.into());
    let mut client = PeerClient::new(endpoint.connect_timeout(CONNECT_TIMEOUT).connect_lazy());
    let response =
        tokio::time::timeout(ANSWER_TIMEOUT, client.members(request)).await.ok()?.ok()?;

    let own_id = response.metadata().get("store-member-from");
    let own_id = own_id.and_then(|id| u64::from_str_radix(id.to_str().ok()?, 16).ok());
    let members = response
        .get_ref()
        .members
        .iter()
        .filter_map(|member| Some((member.id, peer_address(member.peer_urls.first()?)?)));
    Some(PeerView { cluster_id: response.get_ref().cluster, own_id, members: members.collect() })
}
