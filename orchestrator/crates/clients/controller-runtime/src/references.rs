//! The ConfigMaps and Secrets that a pod refers to, which its kubelet watches and may read.

use std::collections::BTreeSet;

use serde_json::Value;

/// An object of the pod's namespace, by kind and name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reference {
    /// A ConfigMap.
    ConfigMap(String),
    /// A Secret.
    Secret(String),
}

/// Every reference in a pod's spec, optional ones too.
///
/// It reads JSON, because a parser of the whole `PodSpec` takes longer to compile than the rest of the
/// API server, which calls this too.
pub fn of_spec(spec: &Value) -> BTreeSet<Reference> {
    let mut found = BTreeSet::new();
    let mut add = |config_map: &Value, secret: &Value| {
        let name = |name: &Value| name.as_str().filter(|name| !name.is_empty()).map(str::to_owned);
        found.extend(name(config_map).map(Reference::ConfigMap));
        found.extend(name(secret).map(Reference::Secret));
    };

    for list in ["containers", "initContainers", "ephemeralContainers"] {
        for container in items(&spec[list]) {
            for source in items(&container["envFrom"]) {
                add(&source["configMapRef"]["name"], &source["secretRef"]["name"]);
            }
            for variable in items(&container["env"]) {
                let source = &variable["valueFrom"];
                add(&source["configMapKeyRef"]["name"], &source["secretKeyRef"]["name"]);
            }
        }
    }

    for volume in items(&spec["volumes"]) {
        add(&volume["configMap"]["name"], &volume["secret"]["secretName"]);
        for source in items(&volume["projected"]["sources"]) {
            add(&source["configMap"]["name"], &source["secret"]["name"]);
        }
    }
    found
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn every_place_that_can_refer_is_looked_at() {
        let spec = json!({
            "containers": [{"name": "c", "envFrom": [
                {"configMapRef": {"name": "m1"}}, {"secretRef": {"name": "s1"}}]}],
            "initContainers": [{"name": "i", "env": [
                {"name": "X", "valueFrom": {"configMapKeyRef": {"name": "m2", "key": "k"}}},
                {"name": "Y", "valueFrom": {"secretKeyRef": {"name": "s2", "key": "k"}}},
                {"name": "Z", "value": "z"}]}],
            "ephemeralContainers": [{"name": "e", "envFrom": [
                {"configMapRef": {"name": "m5"}}, {"secretRef": {"name": "s5"}}]}],
            "volumes": [
                {"name": "a", "configMap": {"name": "m3"}},
                {"name": "b", "secret": {"secretName": "s3"}},
                {"name": "c", "projected": {"sources": [
                    {"configMap": {"name": "m4"}}, {"secret": {"name": "s4"}},
                    {"downwardAPI": {}}]}},
                {"name": "d", "emptyDir": {}}],
        });
        let found = of_spec(&spec);
        let names = ["1", "2", "3", "4", "5"];
        let maps = names.map(|n| Reference::ConfigMap(format!("m{n}")));
        let secrets = names.map(|n| Reference::Secret(format!("s{n}")));
        assert_eq!(found, maps.into_iter().chain(secrets).collect());
    }
}
