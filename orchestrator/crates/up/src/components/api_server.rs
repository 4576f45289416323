//! Starts the API server.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::watch;

use super::{Stage, access, pem};
use api::user;
use apiserver::{Pem, StaticToken};
use flags::{ApiFlags, SigningFlags};
use pki::{Pki, Role};
use registry::{Actor, Registry};

/// What the API server is started with.
pub(crate) struct ApiServer<'a> {
    pub(crate) flags: &'a ApiFlags,
    pub(crate) signing: SigningFlags,
    pub(crate) pki: &'a Pki,
    /// Where the `kubernetes` Service leads to.
    pub(crate) advertise: SocketAddr,
    pub(crate) master: OnMaster,
}

/// What only the API server of a master has. The default is for one that runs alone.
#[derive(Default)]
pub(crate) struct OnMaster {
    pub(crate) name: Option<String>,
    /// Where other machines reach it.
    pub(crate) ip: Option<IpAddr>,
    pub(crate) is_store_embedded: bool,
    pub(crate) admin_paths: Vec<Arc<dyn apiserver::AdminPath>>,
    /// Its certificate, which follows the cluster's settings.
    pub(crate) identities: Option<watch::Receiver<Pem>>,
    /// Refuses writes on a full disk.
    pub(crate) guard: Option<apiserver::Guard>,
}

impl ApiServer<'_> {
    pub(crate) fn start(
        self,
        stage: &Stage,
        registry: Registry,
        listener: TcpListener,
    ) -> anyhow::Result<()> {
        let Self { flags, signing, pki, advertise, master } = self;
        let config = apiserver::Config {
            listeners: vec![listener],
            identity: pem(pki.identity(Role::Apiserver)?),
            front_proxy: apiserver::FrontProxy {
                identity: pem(pki.identity(Role::FrontProxyClient)?),
                authority: pki.front_proxy_ca_pem.clone(),
            },
            kubelet_client: pem(pki.identity(Role::ApiserverKubeletClient)?),
            ca: pki.ca_pem.clone(),
            oidc: access::oidc(&flags.access)?,
            audit: access::audit(&flags.access)?,
            tokens: vec![admin_token(pki)],
            token_keys: pki.token_keys.clone(),
            registry,
            advertise,
            compact_every: Duration::from_secs(flags.compaction_interval),
            registrar: Some(join::Registrar::new(pki, signing.cluster_signing_duration)?),
            admin_paths: master.admin_paths,
            machine_name: master.name,
            machine_ip: master.ip,
            is_store_embedded: master.is_store_embedded,
            identities: master.identities,
            history_retention: flags.history.retention(),
            is_flow_control_disabled: flags.flow_control.is_disabled(),
            guard: master.guard,
        };
        stage.spawn("API server", apiserver::run(config, stage.token()));
        Ok(())
    }
}

/// The token that stands for the person who runs the cluster.
fn admin_token(pki: &Pki) -> StaticToken {
    let user = Actor::new("kubernetes-admin", &[user::MASTERS]);
    StaticToken { token: pki.admin_token.clone(), user }
}
