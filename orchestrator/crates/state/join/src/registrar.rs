//! The master's side: admits machines, and renews the certificates of nodes.
//!
//! Every step can be repeated with the same key, so a join that was interrupted is simply made again.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::pin::Pin;
use std::time::Duration;

use jiff::Timestamp;
use tokio::sync::watch;

use crate::binding::{Binding, Decision, IsDeclared, Machine, State};
use crate::protocol::{ENCRYPTION_KEYS, Grant, Request};
use crate::serving::Reserved;
use crate::token::secret_key;
use crate::{BootstrapToken, Role, Settings, network_features, rotation, version};
use api::kinds::{ENDPOINT_SLICE, NODE, SECRET};
use api::{IpRanges, Key, Object, Status};
use pki::Pki;
use pki::machine::{NodeIssuer, PublicKey, api_server_hosts};
use registry::{Actor, Registry, WriteOptions, codec};

/// Addresses in one serving certificate.
const ADDRESSES_MAX: usize = 64;

/// Admits machines.
pub struct Registrar {
    pki_dir: PathBuf,
    issuer: watch::Receiver<NodeIssuer>,
    /// Of the certificates of nodes.
    life: time::Duration,
    /// Joins through one master take turns: otherwise all but one would lose the compare.
    turn: tokio::sync::Mutex<()>,
}

impl Registrar {
    /// One that issues certificates that last for `life`.
    pub fn new(pki: &Pki, life: Duration) -> Result<Self, pki::Error> {
        let issuer = NodeIssuer::open(pki.dir())?;
        issuer.publish(pki.dir())?;
        Ok(Self {
            pki_dir: pki.dir().to_owned(),
            issuer: watch::channel(issuer).1,
            life: life.try_into().unwrap_or(time::Duration::MAX),
            turn: tokio::sync::Mutex::default(),
        })
    }

    /// The CA of the serving certificates of joined nodes, in PEM.
    pub fn kubelet_ca_pem(&self) -> String {
        self.issuer.borrow().kubelet_ca_pem().to_owned()
    }

    /// The same, with an issuer that a rotation replaces.
    #[must_use]
    pub fn following(self, issuer: watch::Receiver<NodeIssuer>) -> Self {
        Self { issuer, ..self }
    }

    /// Binds the name to `key` if `token` allows it. Only then is `declared` awaited.
    #[tasks::boxed]
    pub async fn join(
        &self,
        registry: &Registry,
        request: &Request,
        key: &PublicKey,
        token: &BootstrapToken,
        declared: Pin<&mut (dyn Future<Output = Result<IsDeclared<'static>, Status>> + Send)>,
    ) -> Result<Grant, Status> {
        // No webhook takes part: its pods may be waiting for this machine.
        let registry = &registry.admitted();
        // Before the token is read: a rotation revokes all tokens, and then ends.
        rotation::ensure_none(registry.store(), &self.pki_dir).await?;
        let secret = registry.find(&SECRET, &secret_key(token.id())).await?;
        let checked = token.check(secret.as_ref(), request.role, Timestamp::now());
        checked.map_err(|why| Status { message: why, ..Status::unauthorized() })?;
        check(registry, request).await?;
        let settings = settings(registry).await?;
        network_features::check_machine(&settings, &request.version)?;
        let name = &request.name;
        let machine = Machine {
            name,
            role: request.role,
            key: key.fingerprint(),
            client_key: key.fingerprint(),
            cluster: settings.cluster_cidr.primary(),
            preferred: request.preferred_pod_cidr,
            is_declared: declared.await?,
        };
        let _turn = self.turn.lock().await;
        // A join that stopped before it made the Node is finished first, whoever asks: deleting
        // that Node is the only way to free the name.
        if let Some((bound, _)) = Binding::read(registry.store(), name).await? {
            create_node(registry, name, &bound, settings.cluster_cidr).await?;
        }
        let bound = machine.bind(registry.store(), &|state| decide(state, &machine)).await?;
        create_node(registry, name, &bound, settings.cluster_cidr).await?;
        logging::info!(name, role = %bound.role, token = token.id(), "a machine joins");
        self.grant(registry, request, key, &bound, settings).await
    }

    /// Issues new certificates if the name is bound to `key`.
    #[tasks::boxed]
    pub async fn renew(
        &self,
        registry: &Registry,
        request: &Request,
        key: &PublicKey,
    ) -> Result<Grant, Status> {
        let bound = Binding::read(registry.store(), &request.name).await?.map(|(bound, _)| bound);
        if let Some(bound) = bound.as_ref().filter(|bound| {
            [request.role, bound.role] == [Role::Master; 2] && bound.key == key.fingerprint()
        }) {
            return Ok(Grant {
                new_keys: Some(rotation::keys_for(&self.pki_dir, key)?),
                pod_cidr: bound.pod_cidr,
                settings: settings(registry).await?,
                masters: Vec::new(),
                certificates: None,
                pki: BTreeMap::new(),
            });
        }
        let bound =
            bound.filter(|binding| binding.role == Role::Node && binding.key == key.fingerprint());
        let bound = bound.ok_or_else(|| {
            Status::expired(format!(
                "this machine is no longer the node {}: its Node was deleted, or the cluster was \
                 restored from before it joined; join again with --join and a new --token",
                request.name
            ))
        })?;
        check(registry, request).await?;
        let settings = settings(registry).await?;
        network_features::check_machine(&settings, &request.version)?;
        self.grant(registry, request, key, &bound, settings).await
    }

    /// Adds to a node's grant the serving certificate that pods can verify, if its request has come
    /// from the node's own address. `source` is the address of the connection.
    #[doc(hidden)]
    pub fn certify_for_pods(
        &self,
        mut grant: Grant,
        request: &Request,
        key: &PublicKey,
        source: IpAddr,
    ) -> Result<Grant, Status> {
        let Request { name, addresses, .. } = request;
        let (Some(certificates), Some(&address)) = (&mut grant.certificates, addresses.first())
        else {
            return Ok(grant);
        };

        let mut of_masters = api_server_hosts(&self.pki_dir).map_err(Status::internal)?;
        of_masters.extend(grant.masters.iter().map(|master| master.ip().to_string()));
        let reserved = Reserved { settings: &grant.settings, of_masters: &of_masters };
        if !reserved.allows_address(address, source) {
            logging::info!(
                name, %address, %source,
                "pods cannot verify this kubelet: its address is reserved, or not its request's source"
            );
            return Ok(grant);
        }

        let mut hosts = vec![address.to_string()];
        hosts.extend(reserved.allows_name(name).then(|| name.clone()));
        let now = time::OffsetDateTime::now_utc();
        let issued = self.issuer.borrow().issue_for_pods(name, key, &hosts, now, self.life);
        certificates.serving += &issued.map_err(Status::internal)?;
        Ok(grant)
    }

    async fn grant(
        &self,
        registry: &Registry,
        request: &Request,
        key: &PublicKey,
        bound: &Binding,
        settings: Settings,
    ) -> Result<Grant, Status> {
        let (certificates, pki) = match bound.role {
            Role::Node => {
                network_features::record_node(registry.store(), bound, &request.version).await;
                let validity = (time::OffsetDateTime::now_utc(), self.life);
                let issued =
                    self.issuer.borrow().issue(&request.name, key, &request.addresses, validity);
                (Some(issued.map_err(Status::internal)?), BTreeMap::new())
            }
            Role::Master => (None, self.shared_files()?),
        };
        let masters = api_servers(registry, settings.cluster_cidr).await?;
        Ok(Grant { pod_cidr: bound.pod_cidr, settings, masters, certificates, pki, new_keys: None })
    }

    fn shared_files(&self) -> Result<BTreeMap<String, String>, Status> {
        let mut files = BTreeMap::new();
        for name in
            pki::SHARED_FILES.into_iter().chain([ENCRYPTION_KEYS]).chain(pki::rotation::FILES)
        {
            match std::fs::read_to_string(self.pki_dir.join(name)) {
                Ok(text) => drop(files.insert(name.to_owned(), text)),
                Err(error)
                    if !pki::SHARED_FILES.contains(&name)
                        && error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(Status::internal(format!("pki/{name}: {error}"))),
            }
        }
        Ok(files)
    }
}

async fn check(registry: &Registry, request: &Request) -> Result<(), Status> {
    let Request { name, role, version, addresses, .. } = request;
    if let Some(why) = api::validate::names::dns_subdomain(name).first() {
        return Err(Status::bad_request(format!("{name:?} cannot be the name of a node: {why}")));
    }
    if addresses.len() > ADDRESSES_MAX {
        return Err(Status::bad_request(format!("a node has {ADDRESSES_MAX} addresses at most")));
    }
    let fits = match role {
        Role::Node => version::check_node(registry.store(), version).await,
        Role::Master => version::check_master(registry.store(), name, version).await,
    };
    fits.map_err(|error| match error {
        version::Error::Unfit(why) => Status::forbidden_path(why),
        version::Error::Store(error) => codec::store_error(&error),
    })
}

/// Whether a joining machine may have its name.
fn decide(state: &State, machine: &Machine<'_>) -> Result<Decision, Status> {
    let Machine { name, role, key, .. } = machine;
    let in_use = |holder: &str, remedy: String| {
        Err(Status::forbidden_path(format!(
            "the name {name} belongs to another {holder}; choose one with --node-name, or, if that \
             machine is gone, run `{remedy}` on a master"
        )))
    };
    match state.bindings.get(*name) {
        Some(bound) if bound.key == *key && bound.role == *role => {
            Ok(Decision::AlreadyBound(bound.clone()))
        }
        Some(bound) if bound.role == Role::Master => {
            in_use("master", advice::for_client!("node remove {}", name))
        }
        Some(_) => in_use("node", advice::elsewhere!("delete node {}", name)),
        None if state.has_node => in_use("node", advice::elsewhere!("delete node {}", name)),
        // It is about to take the first range.
        None if state.is_first => Err(starting()),
        None => Ok(Decision::FreeRange),
    }
}

/// Makes the Node of a joined node, unless it is there. A master's kubelet makes its own.
async fn create_node(
    registry: &Registry,
    name: &str,
    bound: &Binding,
    cluster: IpRanges,
) -> Result<(), Status> {
    if bound.role == Role::Master {
        return Ok(());
    }
    let mut node = Object::new(&NODE, &Key::cluster(name));
    node.set("/spec/podCIDR", bound.pod_cidr.to_string());
    let ranges = cluster.node_ranges(bound.pod_cidr).iter();
    node.set("/spec/podCIDRs", Vec::from_iter(ranges.map(String::from)));
    let actor = Actor::system("system:apiserver");
    match registry.create(&actor, &NODE, node, &WriteOptions::strict()).await {
        Err(status) if !status.is_already_exists() => Err(status),
        _ => Ok(()),
    }
}

async fn settings(registry: &Registry) -> Result<Settings, Status> {
    let read = Settings::read(registry.store()).await;
    read.map_err(|error| codec::store_error(&error))?.ok_or_else(starting)
}

fn starting() -> Status {
    Status::unavailable("the cluster is still starting")
}

/// The API servers behind the Service `kubernetes`. A lone master names its bridge there, in the
/// pod range, which other machines cannot reach.
#[tasks::boxed]
pub async fn api_servers(
    registry: &Registry,
    cluster: IpRanges,
) -> Result<Vec<SocketAddr>, Status> {
    let slice = registry.find(&ENDPOINT_SLICE, &Key::namespaced("default", "kubernetes")).await?;
    let Some(slice) = slice else { return Ok(Vec::new()) };
    let port = slice.int("/ports/0/port").and_then(|port| u16::try_from(port).ok());
    let servers = slice.items("/endpoints").iter().filter_map(|endpoint| {
        let ip: IpAddr = endpoint["addresses"][0].as_str()?.parse().ok()?;
        (!cluster.contains(ip)).then_some(SocketAddr::from((ip, port?)))
    });
    Ok(servers.collect())
}
