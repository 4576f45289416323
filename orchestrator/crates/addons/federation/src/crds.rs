//! Installs the definitions of custom resources.

use serde_json::Value;

use crate::connection::other;
use crate::names::{CRD, FIELD_MANAGER};
use crate::reconcile::retry;
use crate::{Api, Error};
use api::Object;

/// Applies the CRDs of a YAML text, and waits until they are served. One that somebody else has
/// installed is left as it is.
pub(crate) async fn install(api: &Api, yaml: &'static str) {
    let documents: Vec<Value> = serde_saphyr::from_multiple(yaml).expect("the CRDs are YAML");
    for crd in documents.into_iter().filter_map(Object::from_value) {
        retry("install a CRD", || Box::pin(establish(api, &crd))).await;
    }
}

/// Whether hub or agent has written the object.
pub(crate) fn is_ours(object: &Object) -> bool {
    object.items("/metadata/managedFields").iter().any(|entry| entry["manager"] == FIELD_MANAGER)
}

async fn establish(api: &Api, crd: &Object) -> Result<(), Error> {
    let path = CRD.path(&crd.key());
    let present = match api.get(&path).await? {
        Some(present) if !is_ours(&present) => present,
        _ => api.apply(&path, crd.as_value()).await?,
    };
    match present.condition("Established") {
        Some(condition) if condition["status"] == "True" => Ok(()),
        _ => Err(other(format!("{} is not established", crd.name()))),
    }
}
