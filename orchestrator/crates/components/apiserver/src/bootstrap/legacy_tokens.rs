//! The ConfigMap that says since when legacy service-account tokens are labelled with their last
//! use. Without it nobody can tell an unused token from one whose use was not recorded.

use api::kinds::CONFIG_MAP;
use api::{Key, Object};
use registry::{Actor, Registry};

const NAME: &str = "kube-apiserver-legacy-service-account-token-tracking";

/// Creates it if it is missing. The server runs without it, so no webhook is asked and a refusal,
/// as by a quota, is only logged.
pub(super) async fn track(registry: &Registry, actor: &Actor) {
    let registry = registry.admitted();
    let key = Key::namespaced("kube-system", NAME);
    let today = jiff::Timestamp::now().strftime("%F").to_string();
    let since = |map: &mut Object| map.set("/data/since", today.as_str());
    if let Err(status) = super::create_if_missing(&registry, actor, &CONFIG_MAP, &key, since).await
    {
        logging::warn!("cannot create the ConfigMap {key}: {status}");
    }
}
