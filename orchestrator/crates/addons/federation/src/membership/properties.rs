//! The ClusterProperties by which programs in a member learn its name and its cluster set.

use serde_json::json;

use crate::crds::{self, is_ours};
use crate::names::Kind;
use crate::{Api, Error};
use api::Key;

const PROPERTY: Kind = Kind::new("about.k8s.io/v1alpha1", "ClusterProperty", "clusterproperties");
const NAMES: [&str; 2] = ["cluster.clusterset.k8s.io", "clusterset.k8s.io"];

/// A property that somebody else has set stays.
pub(crate) async fn publish(local: &Api, name: &str, cluster_set: &str) -> Result<(), Error> {
    crds::install(local, include_str!("cluster_property.yaml")).await;
    for (key, value) in NAMES.map(Key::cluster).iter().zip([name, cluster_set]) {
        let path = PROPERTY.path(key);
        if local.get(&path).await?.as_ref().is_none_or(is_ours) {
            local.apply(&path, &PROPERTY.object(key, json!({"spec": {"value": value}}))).await?;
        }
    }
    Ok(())
}

pub(crate) async fn withdraw(local: &Api) -> Result<(), Error> {
    for name in NAMES {
        let path = PROPERTY.path(&Key::cluster(name));
        if let Some(property) = local.get(&path).await?.filter(is_ours) {
            local.delete(&path, Some(property.uid())).await?;
        }
    }
    Ok(())
}
