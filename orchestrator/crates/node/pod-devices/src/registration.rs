//! Registers device plugins, and follows the devices of each until it ends or is replaced.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _};
use prost::Message as _;
use tokio_stream::StreamMap;
use tonic::Status;

use crate::inventory::{DeviceList, Resource, Source};
use crate::messages::RegisterRequest;
use crate::plugin::Plugin;
use crate::{Devices, PLUGIN_FOLDER, Warn};
use node_host::paths;

const VERSION: &str = "v1beta1";

/// Serves `v1beta1.Registration`.
pub(crate) fn answer(devices: &Devices, method: &str, message: Bytes) -> Result<Vec<u8>, Status> {
    if method != "/v1beta1.Registration/Register" {
        return Err(Status::unimplemented(format!("unknown method {method}")));
    }
    let RegisterRequest { version, endpoint, resource_name } = RegisterRequest::decode(message)
        .map_err(|error| Status::invalid_argument(error.to_string()))?;
    if endpoint.is_empty() || endpoint.split('/').any(|part| part == "..") {
        return Err(Status::invalid_argument(format!(
            "the endpoint {endpoint:?} is not in {PLUGIN_FOLDER}"
        )));
    }

    let socket =
        paths::on_node(&devices.plugin_dir, PLUGIN_FOLDER).join(endpoint.trim_start_matches('/'));
    devices.register(&resource_name, &[version], socket).map_err(Status::invalid_argument)?;
    Ok(Vec::new())
}

impl Devices {
    /// Has the plugin at `socket` take over a resource.
    pub fn register(
        &self,
        resource: &str,
        versions: &[String],
        socket: PathBuf,
    ) -> Result<(), String> {
        if versions.iter().all(|version| version != VERSION) {
            return Err(format!("the API versions {versions:?} are not supported, only {VERSION}"));
        }

        self.inventory.lock().declare(resource)?;
        self.registered.lock().insert(resource.to_owned(), socket);
        self.has_registered.notify_one();
        Ok(())
    }

    /// Notes that a resource has no connected plugin, so that no further device of it is assigned.
    fn mark_away(&self, name: &str) {
        self.change(|inventory| {
            if let Some(resource) = inventory.resources.get_mut(name) {
                resource.source = Source::PluginAway { since: Instant::now() };
            }
        });
        self.plugins.lock().remove(name);
    }
}

/// Follows every plugin that registers. A later plugin for a resource replaces the earlier one.
pub(crate) async fn follow_all(devices: &Devices, warn: &Warn<'_>) {
    let mut followers = StreamMap::new();
    loop {
        let registered = std::mem::take(&mut *devices.registered.lock());
        for (name, socket) in registered {
            followers
                .insert(name.clone(), follow(devices, warn, name, socket).boxed().into_stream());
        }
        tokio::select! {
            () = devices.has_registered.notified() => {}
            Some(_) = followers.next() => {}
        }
    }
}

/// Connects to one plugin, and copies its devices into the inventory until its stream ends.
async fn follow(devices: &Devices, warn: &Warn<'_>, name: String, socket: PathBuf) {
    // The resource is the plugin's from now on, but is unusable until it has listed its devices.
    devices.mark_away(&name);
    devices.save_resources().await;

    let plugin = match Plugin::connect(socket).await {
        Ok(plugin) => Arc::new(plugin),
        Err(why) => return warn("FailedDevicePlugin", format!("{name}: {why:#}")),
    };
    logging::info!(resource = name, "a device plugin has registered");
    devices.plugins.lock().insert(name.clone(), Arc::clone(&plugin));

    let take = |list: DeviceList| {
        let resource = Resource { source: Source::Plugin, devices: list };
        devices.change(|inventory| inventory.resources.insert(name.clone(), resource));
    };
    let error = plugin.list_and_watch(&take).await.err().map(|why| format!("{why:#}"));
    logging::info!(resource = name, error, "a device plugin has gone");
    devices.mark_away(&name);
}
