//! Follows the ConfigMap `kube-system/cluster-dns`, which holds [`Custom`] names and forwarders.
//!
//! Its problems are reported as events on it. So is the fact that `coredns-custom`, where users of
//! k3s and AKS write such things, has no effect.

use std::sync::Arc;

use serde_json::Value;
use tokio::sync::watch;

use super::custom::Custom;
use super::objects::{Caches, on_change};
use api::cluster_dns::{NAME, NAMESPACE};
use api::kinds::CONFIG_MAP;
use api::{Key, Object};
use client::view::ObjectRef;
use client::{Api, Severity};

const OURS: &str = "cluster-dns";
const OF_COREDNS: &str = "coredns-custom";

/// Publishes the entries of the `flags` together with those of the ConfigMap. Never returns.
pub(super) async fn follow(
    api: &Api,
    domain: &str,
    flags: &Custom,
    current: &watch::Sender<Arc<Custom>>,
) {
    let key = Key::namespaced(NAMESPACE, OURS);
    on_change(api, &CONFIG_MAP, &key, |found| {
        let mut custom = flags.clone();
        if let Some(map) = found {
            let mut problems = Vec::new();
            for (key, text) in map.get("/data").and_then(Value::as_object).into_iter().flatten() {
                problems.extend(custom.read(key, text.as_str().unwrap_or_default(), domain));
            }
            let binary = map.get("/binaryData").and_then(Value::as_object).into_iter().flatten();
            problems.extend(binary.map(|(key, _)| format!("{key} is not UTF-8 text")));
            if let Some(first) = problems.first() {
                let message = format!("{} ignored, the first: {first}", count(problems.len()));
                warn(api, map, "InvalidDNSConfig", message);
            }
        }
        current.send_replace(Arc::new(custom));
    })
    .await;
}

/// Warns of a ConfigMap for CoreDNS, unless the user runs one. Never returns.
pub(super) async fn warn_of_coredns(api: &Api, objects: &Caches) {
    let key = Key::namespaced(NAMESPACE, OF_COREDNS);
    on_change(api, &CONFIG_MAP, &key, |found| {
        let service = objects.services.get(&Key::namespaced(NAMESPACE, NAME));
        let is_built_in = service.is_none_or(|service| service.spec.selector.is_empty());
        if let Some(map) = found.filter(|_| is_built_in) {
            let message = format!(
                "This ConfigMap has no effect: the cluster's name server is not CoreDNS. Put names \
                 and forwarders into the ConfigMap {NAMESPACE}/{OURS}, under the keys hosts \
                 (ADDRESS NAME...), aliases (NAME TARGET) and forwarders (DOMAIN SERVER...)"
            );
            warn(api, map, "IgnoredDNSConfig", message);
        }
    })
    .await;
}

fn count(entries: usize) -> String {
    if entries == 1 { "1 entry is".to_owned() } else { format!("{entries} entries are") }
}

fn warn(api: &Api, map: &Object, reason: &str, message: String) {
    logging::warn!(config_map = %map.key(), "{message}");
    let (key, uid) = (map.key(), map.uid().to_owned());
    let about = ObjectRef { kind: CONFIG_MAP.clone(), key, uid, revision: 0 };
    api.report(&about, Severity::Warning, reason, message);
}
