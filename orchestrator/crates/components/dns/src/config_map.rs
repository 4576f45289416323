//! Follows the ConfigMap `kube-system/cluster-dns`, which holds [`Custom`] names and forwarders.
//!
//! One master reports its problems as events on it, and also that `coredns-custom`, where
//! users of k3s and AKS write such things, has no effect.

use std::sync::Arc;

use serde_json::Value;
use tokio::sync::watch;

use super::custom::Custom;
use super::objects::on_change;
use api::cluster_dns::{NAME, NAMESPACE};
use api::kinds::CONFIG_MAP;
use api::{Key, Object};
use controller_runtime::view::{ObjectRef, Service};
use controller_runtime::{Api, Cache, Severity};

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
            read(map, domain, &mut custom);
        }
        current.send_replace(Arc::new(custom));
    })
    .await;
}

/// Adds the entries of the ConfigMap, and returns its problems.
fn read(map: &Object, domain: &str, custom: &mut Custom) -> Vec<String> {
    let mut problems = Vec::new();
    for (key, text) in map.get("/data").and_then(Value::as_object).into_iter().flatten() {
        problems.extend(custom.read(key, text.as_str().unwrap_or_default(), domain));
    }
    let binary = map.get("/binaryData").and_then(Value::as_object).into_iter().flatten();
    problems.extend(binary.map(|(key, _)| format!("{key} is not UTF-8 text")));
    problems
}

/// Warns of the entries that the DNS servers ignore. Never returns.
pub(super) async fn warn_of_problems(api: &Api, domain: &str) {
    on_change(api, &CONFIG_MAP, &Key::namespaced(NAMESPACE, OURS), |found| {
        let Some(map) = found else { return };
        let problems = read(map, domain, &mut Custom::default());
        if let Some(first) = problems.first() {
            let message = format!("{} ignored, the first: {first}", count(problems.len()));
            warn(api, map, "InvalidDNSConfig", message);
        }
    })
    .await;
}

/// Warns of a ConfigMap for CoreDNS, unless the user runs one. Never returns.
pub(super) async fn warn_of_coredns(api: &Api, services: &Cache<Service>) {
    let key = Key::namespaced(NAMESPACE, OF_COREDNS);
    on_change(api, &CONFIG_MAP, &key, |found| {
        let service = services.get(&Key::namespaced(NAMESPACE, NAME));
        let is_built_in = service.is_none_or(|service| service.spec.selector.is_empty());
        if is_built_in && let Some(map) = found {
            let message = format!(
                "This ConfigMap has no effect: the cluster's DNS server is not CoreDNS. Put names \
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
    let key = map.key();
    let uid = map.uid().to_owned();
    let about = ObjectRef { kind: CONFIG_MAP.clone(), key, uid, revision: 0 };
    api.report(&about, Severity::Warning, reason, message);
}
