//! The ConfigMaps and Secrets that a pod refers to, which its kubelet watches and may read.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{EnvFromSource, EnvVar, PodSpec, Volume};

/// An object of the pod's namespace, by kind and name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reference {
    /// A ConfigMap.
    ConfigMap(String),
    /// A Secret.
    Secret(String),
}

/// Everything the pod refers to, whether or not it has to exist.
pub fn references(spec: &PodSpec) -> BTreeSet<Reference> {
    let mut found = BTreeSet::new();
    for container in spec.containers.iter().chain(spec.init_containers.iter().flatten()) {
        of_environment(container.env_from.as_deref(), container.env.as_deref(), &mut found);
    }
    for container in spec.ephemeral_containers.iter().flatten() {
        of_environment(container.env_from.as_deref(), container.env.as_deref(), &mut found);
    }
    for volume in spec.volumes.iter().flatten() {
        of_volume(volume, &mut found);
    }
    found.retain(|reference| match reference {
        Reference::ConfigMap(name) | Reference::Secret(name) => !name.is_empty(),
    });
    found
}

fn of_environment(
    env_from: Option<&[EnvFromSource]>,
    env: Option<&[EnvVar]>,
    found: &mut BTreeSet<Reference>,
) {
    for source in env_from.into_iter().flatten() {
        let map = source.config_map_ref.iter().map(|one| Reference::ConfigMap(one.name.clone()));
        let secret = source.secret_ref.iter().map(|one| Reference::Secret(one.name.clone()));
        found.extend(map.chain(secret));
    }
    for source in env.into_iter().flatten().filter_map(|one| one.value_from.as_ref()) {
        let map = source.config_map_key_ref.iter();
        let secret = source.secret_key_ref.iter();
        found.extend(map.map(|one| Reference::ConfigMap(one.name.clone())));
        found.extend(secret.map(|one| Reference::Secret(one.name.clone())));
    }
}

fn of_volume(volume: &Volume, found: &mut BTreeSet<Reference>) {
    let parts = volume.projected.iter().flat_map(|one| one.sources.iter().flatten());
    for part in parts {
        found.extend(part.config_map.iter().map(|one| Reference::ConfigMap(one.name.clone())));
        found.extend(part.secret.iter().map(|one| Reference::Secret(one.name.clone())));
    }
    found.extend(volume.config_map.iter().map(|one| Reference::ConfigMap(one.name.clone())));
    let secret = volume.secret.iter().filter_map(|one| one.secret_name.clone());
    found.extend(secret.map(Reference::Secret));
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
        let found = references(&serde_json::from_value(spec).expect("a spec"));
        let names = ["1", "2", "3", "4", "5"];
        let maps = names.map(|n| Reference::ConfigMap(format!("m{n}")));
        let secrets = names.map(|n| Reference::Secret(format!("s{n}")));
        assert_eq!(found, maps.into_iter().chain(secrets).collect());
    }
}
