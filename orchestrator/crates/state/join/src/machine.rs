//! The machine's side: joins a cluster, and renews a node's certificates.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep};

use crate::connection::Connection;
use crate::protocol::{Grant, JOIN_PATH, RENEW_PATH, Request};
use crate::version::Version;
use crate::{Membership, Role, Token, credentials};
use pki::machine::Fingerprint;

/// How long a join waits for a master that is starting or has no leader, and how often it asks.
const UNAVAILABLE_MAX: Duration = Duration::from_secs(30);
const RETRY: Duration = Duration::from_millis(200);
/// How often a join tries again an address that takes no connection.
const REDIALS_MAX: u32 = 2;
/// The head start of one master before a renewal also asks the next.
const STAGGER: Duration = Duration::from_millis(300);

/// Why a machine has not joined, or has no new certificates.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// No master has answered.
    #[error("cannot reach {server}: {cause}")]
    Unreachable { server: String, cause: String },
    /// The connection was accepted and then broke or fell silent, as at a balancer whose backend has
    /// just died.
    #[error("cannot reach {server}: {cause}")]
    Interrupted { server: String, cause: String },
    /// The server has not shown the pinned CA. Nothing was sent to it.
    #[error(
        "{server} is not a master of this cluster: it has another CA; check the address and the \
         token, and that no proxy in between terminates TLS"
    )]
    OtherCluster { server: String },
    /// The master cannot decide now.
    #[error("{server} is not ready: {message}")]
    Unavailable { server: String, message: String },
    /// The master has said no.
    #[error("{server} refuses: {message}")]
    Refused { server: String, message: String },
    /// The cluster no longer has this node.
    #[error("{server} refuses: {message}")]
    Revoked { server: String, message: String },
    /// Another machine runs as this node.
    #[error(transparent)]
    Duplicate(crate::Duplicate),
    /// The machine's key cannot be used.
    #[error(transparent)]
    Key(#[from] pki::Error),
    /// The data directory cannot be read or written.
    #[error(transparent)]
    File(#[from] io::Error),
}

impl Error {
    /// Whether asking again will not help.
    pub fn is_refusal(&self) -> bool {
        matches!(self, Self::Refused { .. } | Self::Revoked { .. } | Self::Duplicate(_))
    }
}

/// Joins at `server`, a `HOST:PORT`, and writes the keys and the membership. A node that has joined
/// before gets a new key.
#[tasks::boxed]
pub async fn join(
    data_dir: &Path,
    name: &str,
    server: &str,
    token: &Token,
) -> Result<Membership, Error> {
    let before = Membership::read(data_dir)?;
    let again = before.as_ref().is_some_and(|before| before.role == Role::Node);
    let key = if again {
        credentials::open_next_key(data_dir)?
    } else {
        credentials::open_key(data_dir)?
    };
    let preferred_pod_cidr = before.map(|before| before.pod_cidr);
    let deadline = Instant::now() + UNAVAILABLE_MAX;
    let attempt = || async {
        let connection = Connection::open(server, &token.pin, &key).await?;
        let request = Request { preferred_pod_cidr, ..request(name, token.role, &[], &connection) };
        let reached = connection.direct.remote;
        let grant = connection.post(JOIN_PATH, Some(&token.bootstrap), &request).await;
        grant.map(|grant| (grant, reached))
    };
    // A balancer that forwards packets passes on the refusal of a dead backend.
    let mut redials = 0..REDIALS_MAX;
    let (grant, reached) = loop {
        match attempt().await {
            Err(error) if Instant::now() >= deadline => return Err(error),
            Err(Error::Unavailable { .. } | Error::Interrupted { .. }) => sleep(RETRY).await,
            Err(Error::Unreachable { .. }) if redials.next().is_some() => sleep(RETRY).await,
            granted => break granted?,
        }
    };
    if again {
        credentials::adopt_next_key(data_dir)?;
    }
    let membership = Membership {
        role: token.role,
        joined_at: Some(server.to_owned()),
        masters: vec![reached],
        pod_cidr: grant.pod_cidr,
        settings: grant.settings.clone(),
    };
    Ok(save(data_dir, membership, grant)?)
}

/// Gets new certificates for a node from any master, also after they have expired, and brings the
/// membership up to date. The serving certificate names `addresses`, and that towards the master.
#[tasks::boxed]
pub async fn renew(data_dir: &Path, name: &str, addresses: &[IpAddr]) -> Result<Membership, Error> {
    let membership = Membership::read(data_dir)?.ok_or_else(not_joined)?;
    let pin = &pin(data_dir)?;
    let key = &credentials::open_key(data_dir)?;
    let mut servers = Vec::from_iter(membership.masters.iter().map(SocketAddr::to_string));
    servers.extend(membership.joined_at.clone().filter(|url| !servers.contains(url)));
    let mut attempts = FuturesUnordered::new();
    for (nth, server) in (0..).zip(servers) {
        attempts.push(async move {
            sleep(STAGGER * nth).await;
            let connection = Connection::open(&server, pin, key).await?;
            let reached = connection.direct.remote;
            let mut grant = ask_renewal(connection, name, addresses).await?;
            // At another site the masters' own addresses may lead nowhere.
            if !grant.masters.contains(&reached) {
                grant.masters.clear();
            }
            Ok::<_, Error>(grant)
        });
    }
    let mut failure = None;
    while let Some(attempt) = attempts.next().await {
        match attempt {
            Ok(grant) => {
                // The node may have found further masters meanwhile.
                let known = Membership::read(data_dir)?.unwrap_or(membership);
                return Ok(save(data_dir, known, grant)?);
            }
            Err(error) if error.is_refusal() => return Err(error),
            Err(error) => failure = failure.or(Some(error)),
        }
    }
    Err(failure.unwrap_or_else(|| not_joined().into()))
}

/// Whether `server` is a master that has bound this machine's key to the node `name`.
#[tasks::boxed]
pub async fn knows_node(data_dir: &Path, name: &str, server: SocketAddr) -> bool {
    let answer = async {
        let key = credentials::open_key(data_dir)?;
        let connection = Connection::open(&server.to_string(), &pin(data_dir)?, &key).await?;
        ask_renewal(connection, name, &[]).await
    };
    matches!(answer.await, Ok(_) | Err(Error::Duplicate(_)))
}

async fn ask_renewal(
    connection: Connection,
    name: &str,
    addresses: &[IpAddr],
) -> Result<Grant, Error> {
    let request = request(name, Role::Node, addresses, &connection);
    connection.post(RENEW_PATH, None, &request).await
}

/// The address of `server`, if it is a master of the data directory's cluster.
#[tasks::boxed]
pub async fn locate(data_dir: &Path, server: &str) -> Result<SocketAddr, Error> {
    let key = credentials::open_key(data_dir)?;
    Ok(Connection::open(server, &pin(data_dir)?, &key).await?.direct.remote)
}

pub(crate) fn pin(data_dir: &Path) -> io::Result<Fingerprint> {
    credentials::authority(data_dir)?.ok_or_else(not_joined)
}

fn not_joined() -> io::Error {
    io::Error::other("this machine has not joined a cluster")
}

pub(crate) fn request(
    name: &str,
    role: Role,
    addresses: &[IpAddr],
    connection: &Connection,
) -> Request {
    let towards_master = Some(connection.direct.local.ip()).filter(|ip| !addresses.contains(ip));
    Request {
        name: name.to_owned(),
        role,
        version: Version::current(),
        addresses: addresses.iter().copied().chain(towards_master).collect(),
        preferred_pod_cidr: None,
    }
}

/// Writes what was granted, and `known` as the grant amends it.
fn save(data_dir: &Path, known: Membership, grant: Grant) -> io::Result<Membership> {
    let Grant { pod_cidr, settings, masters, certificates, pki, .. } = grant;
    match (known.role, certificates) {
        (Role::Node, Some(new)) => credentials::write_certificates(data_dir, &new)?,
        (Role::Node, None) => return Err(io::Error::other("the master sent no certificates")),
        (Role::Master, _) => credentials::stage_keys(data_dir, &pki)?,
    }
    let masters = if masters.is_empty() { known.masters } else { masters };
    let membership = Membership { pod_cidr, settings, masters, ..known };
    membership.write(data_dir)?;
    credentials::finish_join(data_dir)?;
    Ok(membership)
}
