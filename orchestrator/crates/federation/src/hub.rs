//! The controllers of a hub.

use futures_util::future::{BoxFuture, join_all};

use crate::cache::Cache;
use crate::member::Member;
use crate::names::{CLUSTER_PROFILE, SYSTEM_NAMESPACE};
use crate::{Api, crds};

/// The kinds that a hub serves.
const CRDS: &[&str] = &[crate::placement::CRDS, crate::services::HUB_CRDS];

/// What the hub's controllers share.
#[derive(Clone)]
pub(crate) struct Hub {
    pub(crate) api: Api,
    /// By [`Member::key`]. It is synced before any controller starts.
    pub(crate) members: Cache<Member>,
}

/// Runs the hub's controllers until it is dropped.
#[tasks::boxed]
pub async fn run(api: Api) {
    for yaml in CRDS {
        crds::install(&api, yaml).await;
    }
    let profiles = CLUSTER_PROFILE.list_path(Some(SYSTEM_NAMESPACE));
    let hub = Hub { members: Cache::new(&api, profiles, |profile| Member::of(&profile)), api };
    let controllers = async {
        hub.members.synced().await;
        let controllers: Vec<BoxFuture<'_, ()>> =
            vec![Box::pin(crate::placement::run(&hub)), Box::pin(crate::services::hub::run(&hub))];
        join_all(controllers).await;
    };
    tokio::join!(hub.members.run(), controllers);
}
