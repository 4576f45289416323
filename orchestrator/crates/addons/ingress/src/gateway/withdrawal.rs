//! Removes what `publish` has written, once no master serves Gateways.

use serde_json::json;

use api::kinds::SERVICE;
use api::{Key, Kind, Object};
use controller_runtime::api::uid_precondition;
use controller_runtime::view::Service;
use controller_runtime::{Cache, Controller as _, Error};
use master_runtime::Api;
use registry::Subresource;

use crate::gateway::objects::{Id, ObjectKind};
use crate::gateway::plan::gateway_of;
use crate::gateway::publish::{KIND_RETRY, served};
use crate::gateway::slices::Slices;
use crate::gateway::{CLASS, CONTROLLER};

const DISABLED: &str = "The built-in ingress controller is disabled. \
    Give the Gateway another controller's class, or take ingress out of --disable.";

pub(super) async fn run(
    services: &Cache<Service>,
    slices: &Slices,
    api: &Api,
) -> Result<(), Error> {
    for service in slices.keys().iter().filter_map(|key| services.get(key)) {
        // The status comes first, because only the Service leads another attempt to the Gateway.
        if let Some((gateway, _)) = gateway_of(&service) {
            report_disabled(gateway, api).await?;
        }
        api.delete(&SERVICE, &service.meta.key(), &uid_precondition(&service.meta.uid)).await?;
    }
    match own_class(CLASS, api).await? {
        Some((kind, class)) => {
            api.delete(&kind, &class.key(), &uid_precondition(class.uid())).await
        }
        None => Ok(()),
    }
}

/// Replaces the whole status, so that the addresses and listeners go too.
async fn report_disabled(gateway: Key, api: &Api) -> Result<(), Error> {
    let id = Id::new(ObjectKind::Gateway, gateway);
    let Some((kind, gateway)) = find(&id, api).await? else { return Ok(()) };
    let class = gateway.text("/spec/gatewayClassName").unwrap_or_default();
    if own_class(class, api).await?.is_none() {
        return Ok(());
    }

    let now = api::time::seconds(api.now());
    let change = |gateway: &mut Object| {
        let condition = json!({
            "type": "Programmed", "status": "False", "reason": "Pending", "message": DISABLED,
            "lastTransitionTime": now, "observedGeneration": gateway["metadata"]["generation"],
        });
        gateway.set("/status", json!({"conditions": [condition]}));
        Ok(())
    };
    api.modify(&kind, &id.key, Subresource::Status, change).await.map(drop)
}

/// Finds the class of this name, unless it belongs to another controller.
async fn own_class(name: &str, api: &Api) -> Result<Option<(Kind, Object)>, Error> {
    let found = find(&Id::new(ObjectKind::Class, Key::cluster(name)), api).await?;
    Ok(found.filter(|(_, class)| class.text("/spec/controllerName") == Some(CONTROLLER)))
}

/// Returns the kind to write an object with, and the object. A master that starts may read the
/// object before it has read its definition.
async fn find(id: &Id, api: &Api) -> Result<Option<(Kind, Object)>, Error> {
    while let Some(object) = api.get(&id.kind.watched(), &id.key).await? {
        if let Some(kind) = served(id, api) {
            return Ok(Some((kind, object)));
        }
        tokio::time::sleep(KIND_RETRY).await;
    }
    Ok(None)
}
