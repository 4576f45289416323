//! Mirror pods: the copies that a kubelet keeps in the API of its static pods.
//!
//! A node creates them itself, and may read what its pods refer to. So a mirror pod must refer to
//! nothing in the API, or a node could grant itself any Secret.

use serde_json::Value;

use crate::object::Object;
use crate::validate::error::{list, text};

/// The annotation that marks a mirror pod.
pub const ANNOTATION: &str = "kubernetes.io/config.mirror";

/// Volume sources that need the API, beside ConfigMaps and Secrets, and what they need.
const VOLUMES: [(&str, &str); 5] = [
    ("csi", "csidrivers (via CSI volumes)"),
    ("glusterfs", "endpoints (via glusterFS volumes)"),
    ("persistentVolumeClaim", "persistentvolumeclaims"),
    ("ephemeral", "persistentvolumeclaims (via ephemeral volumes)"),
    ("azureFile", "secrets (via azureFile volumes)"),
];
/// The same for the sources of a projected volume.
const PROJECTIONS: [(&str, &str); 3] = [
    ("serviceAccountToken", "serviceaccounts (via projected volumes)"),
    ("clusterTrustBundle", "clustertrustbundles"),
    ("podCertificate", "podcertificates"),
];

/// Whether a pod is a mirror pod.
pub fn is_mirror(pod: &Object) -> bool {
    pod.annotation(ANNOTATION).is_some()
}

/// The first kind of API object that a pod refers to, as messages name it.
pub fn api_reference(pod: &Object) -> Option<&'static str> {
    let spec = &pod["spec"];
    let is_set = |source: &Value, all: &[(&str, &'static str)]| {
        all.iter().find(|(field, _)| !source[field].is_null()).map(|(_, needs)| *needs)
    };
    // The second is the former name, which only defaulting copies to the first.
    if ["serviceAccountName", "serviceAccount"].iter().any(|field| !text(spec, field).is_empty()) {
        Some("serviceaccounts")
    } else if uses_secrets(pod) {
        Some("secrets")
    } else if names_any(spec, "configMap") {
        Some("configmaps")
    } else if !list(&spec["resourceClaims"]).is_empty() {
        Some("resourceclaims")
    } else {
        list(&spec["volumes"]).iter().find_map(|volume| {
            let projections = list(&volume["projected"]["sources"]);
            is_set(volume, &VOLUMES).or_else(|| {
                projections.iter().find_map(|projection| is_set(projection, &PROJECTIONS))
            })
        })
    }
}

/// Whether a pod names a Secret anywhere.
pub fn uses_secrets(pod: &Object) -> bool {
    let spec = &pod["spec"];
    let volumes = list(&spec["volumes"]).iter().filter_map(Value::as_object);
    let of_drivers = volumes
        .flat_map(|volume| volume.values())
        .flat_map(|source| [&source["secretRef"], &source["nodePublishSecretRef"]]);
    of_drivers.chain(list(&spec["imagePullSecrets"])).any(|secret| !text(secret, "name").is_empty())
        || list(&spec["volumes"]).iter().any(|volume| !volume["azureFile"].is_null())
        || names_any(spec, "secret")
}

/// Whether a variable or a volume comes from a `source`, which is `secret` or `configMap`.
fn names_any(spec: &Value, source: &str) -> bool {
    let whole = format!("{source}Ref");
    let one_key = format!("{source}KeyRef");
    let in_container = |container: &Value| {
        list(&container["envFrom"]).iter().any(|source| !source[&whole].is_null())
            || list(&container["env"])
                .iter()
                .any(|variable| !variable["valueFrom"][&one_key].is_null())
    };
    let in_volume = |volume: &Value| {
        list(&volume["projected"]["sources"])
            .iter()
            .chain([volume])
            .any(|owner| !owner[source].is_null())
    };
    let lists = ["initContainers", "containers", "ephemeralContainers"];
    lists.iter().flat_map(|field| list(&spec[field])).any(in_container)
        || list(&spec["volumes"]).iter().any(in_volume)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_reference_is_found_wherever_a_pod_can_make_one() {
        let named = json!({"name": "a"});
        let projected = |source| json!({"volumes": [{"projected": {"sources": [source]}}]});
        for (spec, wanted) in [
            (json!({"serviceAccount": "a"}), Some("serviceaccounts")),
            (json!({"initContainers": [{"envFrom": [{"secretRef": named}]}]}), Some("secrets")),
            (json!({"volumes": [{"iscsi": {"secretRef": named}}]}), Some("secrets")),
            (projected(json!({"secret": named})), Some("secrets")),
            (projected(json!({"configMap": named})), Some("configmaps")),
            (projected(json!({"podCertificate": {}})), Some("podcertificates")),
            (projected(json!({"downwardAPI": {}})), None),
            (json!({"volumes": [{"name": "secret", "hostPath": {"path": "/"}}]}), None),
        ] {
            let pod = Object::from_value(json!({"spec": spec})).expect("an object");
            assert_eq!(api_reference(&pod), wanted, "{spec}");
        }
    }
}
