//! The controllers of a member.

use futures_util::future::{BoxFuture, join_all};

use crate::Api;
pub use crate::membership::session::run;
use crate::reconcile::Runner;
use api::Cidr;

/// The addresses of a member's pods and Services.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PodNetwork {
    pub cluster_cidr: Cidr,
    pub service_cidr: Option<Cidr>,
    /// `None` if the pod network is not the orchestrator's own.
    pub vxlan_port: Option<u16>,
}

/// What a member's controllers share.
#[derive(Clone)]
pub(crate) struct Agent {
    pub(crate) name: String,
    /// The id of the federation.
    pub(crate) cluster_set: String,
    /// The member's namespace on the hub.
    pub(crate) namespace: String,
    pub(crate) hub: Api,
    /// The member's own cluster.
    pub(crate) local: Api,
    /// `None` if the member takes no part in Services across clusters.
    pub(crate) network: Option<PodNetwork>,
    pub(crate) runner: Runner,
}

impl Agent {
    /// Runs the member's controllers until it is dropped.
    pub(crate) async fn run(&self) {
        let controllers: Vec<BoxFuture<'_, ()>> =
            vec![Box::pin(crate::work::run(self)), Box::pin(crate::services::member::run(self))];
        join_all(controllers).await;
    }
}
