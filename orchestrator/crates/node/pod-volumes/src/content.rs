//! Computes the files of a ConfigMap, Secret, downward API or projected volume, without writing
//! them. Pure.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use k8s_openapi::api::core::v1::{
    ConfigMap, ConfigMapProjection, ConfigMapVolumeSource, DownwardAPIVolumeFile, KeyToPath, Pod,
    PodSpec, Secret, SecretProjection, SecretVolumeSource, Volume, VolumeProjection,
};

use crate::atomic::{File, Payload};
use pod_spec::budget::Budget;
use pod_spec::env::{ConfigError, PodContext, field_value, resource_value_of};
use pod_spec::references::Token;

/// Permissions of files whose author asks for none.
const DEFAULT_MODE: i32 = 0o644;
const NAME_BYTES_MAX: usize = 255;
/// How much more than its ConfigMaps and Secrets the volumes of a pod may hold. Most are in memory,
/// which is charged to the kubelet and not to the pod.
const EXTRA_BYTES_MAX: usize = 64 << 20;
/// A file takes whole pages, and an inode for each part of its path.
const PAGE_BYTES: usize = 4096;
const INODE_BYTES: usize = 1024;

/// The budget for all volumes of a pod.
pub(crate) fn budget(context: &PodContext) -> Budget {
    let maps = || context.config_maps.values();
    let text = maps().flat_map(|map| map.data.iter().flatten()).map(|(_, text)| text.len());
    let secrets = context.secrets.values().flat_map(|secret| &secret.data);
    let binary = maps().flat_map(|map| &map.binary_data).chain(secrets).flatten();
    let sources: usize = text.chain(binary.map(|(_, data)| data.0.len())).sum();
    Budget::new("the files of the pod's volumes", sources + EXTRA_BYTES_MAX)
}

/// The files of a volume; `None` if the kubelet does not write its content.
pub(crate) fn of(
    pod: &Pod,
    volume: &Volume,
    context: &PodContext,
    budget: &Budget,
) -> Result<Option<Payload>, ConfigError> {
    let files = Files { pod, context, budget };
    if let Some(source) = &volume.config_map {
        let ConfigMapVolumeSource { default_mode, items, name, optional, .. } = source.clone();
        let source = ConfigMapProjection { items, name, optional };
        return files.config_map(&source, default_mode).map(Some);
    }
    if let Some(source) = &volume.secret {
        let SecretVolumeSource { default_mode, items, secret_name, optional, .. } = source.clone();
        let name = secret_name.unwrap_or_default();
        let source = SecretProjection { items, name, optional };
        return files.secret(&source, default_mode).map(Some);
    }
    if let Some(source) = &volume.downward_api {
        return files.downward(source.items.as_deref(), source.default_mode).map(Some);
    }

    let Some(source) = &volume.projected else { return Ok(None) };
    let mut all = Payload::new();
    let mut errors = Vec::new();
    for part in source.sources.iter().flatten() {
        match files.projection(part, source.default_mode) {
            // A later source wins over an earlier one.
            Ok(part) => all.extend(part),
            Err(error) => errors.push(error.0),
        }
        budget.check()?;
    }

    // Several errors are listed in brackets, as upstream's aggregate errors are.
    match errors.as_slice() {
        [] => Ok(Some(all)),
        [one] => Err(ConfigError(one.clone())),
        _ => Err(ConfigError(format!("[{}]", errors.join(", ")))),
    }
}

/// Where the content comes from.
struct Files<'a> {
    pod: &'a Pod,
    context: &'a PodContext,
    budget: &'a Budget,
}

impl Files<'_> {
    /// The files of one source of a projected volume. `default` is the volume's `defaultMode`.
    fn projection(
        &self,
        part: &VolumeProjection,
        default: Option<i32>,
    ) -> Result<Payload, ConfigError> {
        if let Some(source) = &part.config_map {
            return self.config_map(source, default);
        }
        if let Some(source) = &part.secret {
            return self.secret(source, default);
        }
        if let Some(source) = &part.downward_api {
            return self.downward(source.items.as_deref(), default);
        }
        if let Some(source) = &part.service_account_token {
            let token = self.context.tokens.get(&Token::of(source)).cloned();
            let token = token.unwrap_or_else(|| Err("the token was not fetched".to_owned()));
            return self.credential(&source.path, token.map_err(ConfigError)?, default);
        }
        if let Some(source) = &part.cluster_trust_bundle {
            let anchors = crate::trust::anchors(source, &self.context.trust_bundles);
            return self.credential(&source.path, anchors.map_err(ConfigError)?, default);
        }
        if let Some(held) = self
            .context
            .certificates
            .iter()
            .find(|credential| Some(&credential.source) == part.pod_certificate.as_ref())
        {
            let (key, chain) = held.pem.clone().map_err(ConfigError)?;
            let mut files = Payload::new();
            for (path, text) in [
                (&held.source.credential_bundle_path, format!("{key}{chain}")),
                (&held.source.key_path, key),
                (&held.source.certificate_chain_path, chain),
            ] {
                if let Some(path) = path.as_ref().filter(|path| !path.is_empty()) {
                    files.extend(self.credential(path, text, default)?);
                }
            }
            return Ok(files);
        }
        Err(ConfigError("the projected volume has an unsupported source".to_owned()))
    }

    /// A credential file. It is private (0600) if the pod sets a single `runAsUser` or an
    /// `fsGroup`.
    fn credential(
        &self,
        path: &str,
        text: String,
        default: Option<i32>,
    ) -> Result<Payload, ConfigError> {
        let spec = self.pod.spec.as_ref();
        let owner = spec.and_then(sole_user);
        let private = owner.is_some() || spec.and_then(crate::fs_group).is_some();
        let mode = if private { 0o600 } else { mode(default)? };
        let path = admit(self.budget, path, text.len())?;
        Ok([(path, File { data: text.into_bytes(), mode, owner })].into())
    }

    fn config_map(
        &self,
        source: &ConfigMapProjection,
        default: Option<i32>,
    ) -> Result<Payload, ConfigError> {
        let optional = source.optional == Some(true);
        let nothing = ConfigMap::default();
        let map = match self.context.config_map(&source.name) {
            Err(_) if optional => &nothing,
            found => found?,
        };
        let binary = map.binary_data.iter().flatten().map(|(key, data)| (key, data.0.as_slice()));
        let text = map.data.iter().flatten().map(|(key, text)| (key, text.as_bytes()));
        let data: BTreeMap<&String, &[u8]> = binary.chain(text).collect();
        let missing = |key: &str| format!("configmap references non-existent config key: {key}");
        project(self.budget, &data, source.items.as_deref(), default, optional, missing)
    }

    fn secret(
        &self,
        source: &SecretProjection,
        default: Option<i32>,
    ) -> Result<Payload, ConfigError> {
        let optional = source.optional == Some(true);
        let nothing = Secret::default();
        let secret = match self.context.secret(&source.name) {
            Err(_) if optional => &nothing,
            found => found?,
        };
        let data = secret.data.iter().flatten().map(|(key, data)| (key, data.0.as_slice()));
        let missing = |key: &str| format!("references non-existent secret key: {key}");
        project(self.budget, &data.collect(), source.items.as_deref(), default, optional, missing)
    }

    fn downward(
        &self,
        items: Option<&[DownwardAPIVolumeFile]>,
        default: Option<i32>,
    ) -> Result<Payload, ConfigError> {
        let mut files = Payload::new();
        for item in items.unwrap_or_default() {
            let text = match (&item.field_ref, &item.resource_field_ref) {
                (Some(field), _) => field_value(self.pod, field, self.context)?,
                (None, Some(resource)) => resource_value_of(self.pod, resource, self.context)?,
                (None, None) => String::new(),
            };
            let mode = mode(item.mode.or(default))?;
            let path = admit(self.budget, &item.path, text.len())?;
            files.insert(path, File { data: text.into_bytes(), mode, owner: None });
        }
        Ok(files)
    }
}

/// The `runAsUser` of the containers, if all have the same.
fn sole_user(spec: &PodSpec) -> Option<u32> {
    let of_pod = spec.security_context.as_ref().and_then(|context| context.run_as_user);
    let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let own = containers.map(|container| container.security_context.as_ref()?.run_as_user);
    let mut users = own.map(|user| user.or(of_pod));
    let first = users.next()??;
    if users.all(|user| user == Some(first)) { u32::try_from(first).ok() } else { None }
}

/// Turns keys into files: those in `items` at their paths, or without items, all under their names.
fn project(
    budget: &Budget,
    data: &BTreeMap<&String, &[u8]>,
    items: Option<&[KeyToPath]>,
    default: Option<i32>,
    optional: bool,
    missing: impl Fn(&str) -> String,
) -> Result<Payload, ConfigError> {
    let mut files = Payload::new();
    let Some(items) = items.filter(|items| !items.is_empty()) else {
        for (key, data) in data {
            let file = File { data: data.to_vec(), mode: mode(default)?, owner: None };
            files.insert(admit(budget, key, data.len())?, file);
        }
        return Ok(files);
    };

    for item in items {
        match data.get(&item.key) {
            Some(data) => {
                let file =
                    File { data: data.to_vec(), mode: mode(item.mode.or(default))?, owner: None };
                files.insert(admit(budget, &item.path, data.len())?, file);
            }
            None if optional => {}
            None => return Err(ConfigError(missing(&item.key))),
        }
    }
    Ok(files)
}

/// Charges a file of `bytes` to the budget, and returns its validated path.
fn admit(budget: &Budget, path: &str, bytes: usize) -> Result<PathBuf, ConfigError> {
    let path = relative(path)?;
    budget.spend(bytes.next_multiple_of(PAGE_BYTES) + path.iter().count() * INODE_BYTES)?;
    Ok(path)
}

fn mode(bits: Option<i32>) -> Result<u32, ConfigError> {
    let bits = bits.unwrap_or(DEFAULT_MODE);
    u32::try_from(bits)
        .ok()
        .filter(|bits| *bits <= 0o777)
        .ok_or_else(|| ConfigError(format!("{bits} is not a valid file mode")))
}

/// Validates a path: it must stay inside the volume, and not begin with `..`, which the atomic
/// writer reserves.
fn relative(path: &str) -> Result<PathBuf, ConfigError> {
    let error = |why: &str| Err(ConfigError(format!("invalid path: {why}: {path:?}")));
    if path.is_empty() {
        return error("must not be empty");
    }

    let mut clean = PathBuf::new();
    for part in Path::new(path).components() {
        match part {
            Component::Normal(name) if name.len() > NAME_BYTES_MAX => {
                return error("filenames must be less than or equal to 255 characters");
            }
            Component::Normal(name) => clean.push(name),
            Component::CurDir => {}
            Component::ParentDir => return error("must not contain '..'"),
            Component::RootDir | Component::Prefix(_) => return error("must be relative path"),
        }
    }

    if clean.as_os_str().is_empty() || clean.as_os_str().as_encoded_bytes().starts_with(b"..") {
        return error("must not start with '..'");
    }
    Ok(clean)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};
    use std::sync::Arc;

    fn run(volume: Value) -> Result<Vec<String>, String> {
        let pod: Pod = serde_json::from_value(json!({
            "metadata": {"name": "p", "labels": {"a": "1", "b": "2"}},
            "spec": {"containers": [{"name": "c", "resources": {"limits": {"memory": "64Mi"}}}]},
        }))
        .expect("a pod");
        let map = json!({"apiVersion": "v1", "kind": "ConfigMap",
            "data": {"text": "t"}, "binaryData": {"raw": "/wA="}});
        let secret =
            json!({"apiVersion": "v1", "kind": "Secret", "data": {"key": "cw==", "text": "dQ=="}});
        let context = PodContext {
            config_maps: [(
                "m".to_owned(),
                Arc::new(serde_json::from_value(map).expect("a ConfigMap")),
            )]
            .into(),
            secrets: [(
                "s".to_owned(),
                Arc::new(serde_json::from_value(secret).expect("a Secret")),
            )]
            .into(),
            ..PodContext::default()
        };
        let mut volume = volume;
        volume["name"] = json!("v");
        let volume: Volume = serde_json::from_value(volume).expect("a volume");
        let files = of(&pod, &volume, &context, &budget(&context))
            .map_err(|error| error.0)?
            .expect("it has content");
        let line = |(path, file): (&PathBuf, &File)| {
            format!("{}={} {:o}", path.display(), file.data.escape_ascii(), file.mode)
        };
        Ok(files.iter().map(line).collect())
    }

    #[test]
    fn volumes_show_what_their_sources_hold() {
        let table: [(Value, &[&str]); 9] = [
            (json!({"configMap": {"name": "m"}}), &[r"raw=\xff\x00 644", "text=t 644"]),
            (
                json!({"configMap": {"name": "m", "defaultMode": 256, "items": [
                    {"key": "raw", "path": "x/./y"}, {"key": "text", "path": "z", "mode": 511}]}}),
                &[r"x/y=\xff\x00 400", "z=t 777"],
            ),
            (
                json!({"configMap": {"name": "m", "optional": true, "items": [
                    {"key": "no", "path": "no"}, {"key": "text", "path": "z"}]}}),
                &["z=t 644"],
            ),
            (json!({"configMap": {"name": "no", "optional": true}}), &[]),
            (json!({"secret": {"secretName": "s"}}), &["key=s 644", "text=u 644"]),
            (json!({"secret": {"secretName": "no", "optional": true}}), &[]),
            (
                json!({"downwardAPI": {"items": [
                    {"path": "labels", "fieldRef": {"fieldPath": "metadata.labels"}},
                    {"path": "memory", "resourceFieldRef": {
                        "containerName": "c", "resource": "limits.memory", "divisor": "1Mi"}}]}}),
                &[r#"labels=a=\"1\"\nb=\"2\" 644"#, "memory=64 644"],
            ),
            (
                json!({"projected": {"defaultMode": 288, "sources": [
                    {"configMap": {"name": "m", "items": [{"key": "text", "path": "text"}]}},
                    {"secret": {"name": "s"}},
                    {"downwardAPI": {"items": [
                        {"path": "name", "fieldRef": {"fieldPath": "metadata.name"}}]}}]}}),
                &["key=s 440", "name=p 440", "text=u 440"],
            ),
            (json!({"projected": {"sources": []}}), &[]),
        ];
        for (volume, expected) in table {
            let files = run(volume.clone()).unwrap_or_else(|error| panic!("{volume}: {error}"));
            assert_eq!(files, expected, "{volume}");
        }
    }

    #[test]
    fn what_is_missing_or_leaves_the_volume_is_named() {
        let item = |path: &str| {
            json!({
                "configMap": {"name": "m", "items": [{"key": "text", "path": path}]},
            })
        };
        let table = [
            (json!({"configMap": {"name": "no"}}), "configmap \"no\" not found"),
            (json!({"secret": {"secretName": "no"}}), "secret \"no\" not found"),
            (
                json!({"secret": {"secretName": "s", "items": [{"key": "no", "path": "x"}]}}),
                "references non-existent secret key: no",
            ),
            (
                json!({"configMap": {"name": "m", "items": [{"key": "no", "path": "x"}]}}),
                "configmap references non-existent config key: no",
            ),
            (
                json!({"projected": {"sources": [
                    {"configMap": {"name": "a"}}, {"secret": {"name": "b"}}]}}),
                "[configmap \"a\" not found, secret \"b\" not found]",
            ),
            (item("../x"), "invalid path: must not contain '..': \"../x\""),
            (item("/x"), "invalid path: must be relative path: \"/x\""),
            (item("..data"), "invalid path: must not start with '..': \"..data\""),
            (item(""), "invalid path: must not be empty: \"\""),
        ];
        for (volume, expected) in table {
            assert_eq!(run(volume.clone()), Err(expected.to_owned()), "{volume}");
        }
    }

    #[test]
    fn the_volumes_of_a_pod_are_bounded_in_sum() {
        let data = Some([("key".to_owned(), "x".repeat(1 << 20))].into());
        let map = Arc::new(ConfigMap { data, ..ConfigMap::default() });
        let context = PodContext { config_maps: [("m".into(), map)].into(), ..Default::default() };
        let sources = vec![json!({"configMap": {"name": "m"}}); 40];
        let volume = json!({"name": "v", "projected": {"sources": sources}});
        let volume: Volume = serde_json::from_value(volume).expect("a volume");
        let budget = budget(&context);
        let next = || of(&Pod::default(), &volume, &context, &budget);
        assert!(next().is_ok());
        assert!(next().is_err_and(|error| error.0.starts_with("the files of the pod's volumes")));
    }
}
