//! The controllers of a hub.

use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};

use crate::member::Member;
use crate::membership::{access, approver, certificate, health};
use crate::names::{CLUSTER_PROFILE, SYSTEM_NAMESPACE};
use crate::reconcile::{Runner, retry};
use crate::{Api, crds, placement, protection, services};
use controller_runtime::projection::Projection;

/// The default port of a hub's API.
pub const PORT: u16 = 7443;
/// The name of a hub's context in the kubeconfig.
pub const CONTEXT: &str = "orchestrator-hub";

/// The kinds that a hub serves.
const CRDS: &[&str] =
    &[include_str!("membership/cluster_profile.yaml"), placement::CRDS, services::HUB_CRDS];

/// What the hub's controllers share.
#[derive(Clone)]
pub(crate) struct Hub {
    pub(crate) api: Api,
    pub(crate) runner: Runner,
    /// By [`Member::key`]. It is synced before any controller starts.
    pub(crate) members: Projection<Member>,
}

/// Gives a cluster the kinds and roles of a hub, and returns when members can join.
#[tasks::boxed]
pub async fn install(api: &Api) {
    for yaml in CRDS {
        crds::install(api, yaml).await;
    }
    retry("install the members' roles", || Box::pin(access::install(api))).await;
    retry("read the hub's CA certificate", || Box::pin(certificate::ca(api))).await;
}

/// Runs the hub's controllers until it is dropped. A member may be silent for `grace_period`.
#[tasks::boxed]
pub async fn run(api: Api, grace_period: Duration, metrics: metrics::Registry) {
    let profiles = CLUSTER_PROFILE.list_path(Some(SYSTEM_NAMESPACE));
    let hub = Hub {
        members: api.project(profiles, |profile| Member::of(&profile)),
        api,
        runner: Runner(metrics),
    };
    let controllers = async {
        hub.members.synced().await;
        let controllers: Vec<BoxFuture<'_, ()>> = vec![
            Box::pin(approver::run(&hub)),
            Box::pin(access::run(&hub, grace_period)),
            Box::pin(health::run(&hub, grace_period)),
            Box::pin(protection::run(&hub)),
            Box::pin(placement::run(&hub)),
            Box::pin(services::hub::run(&hub)),
        ];
        join_all(controllers).await;
    };
    tokio::join!(hub.members.run(), controllers);
}
