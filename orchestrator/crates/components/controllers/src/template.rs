//! Compares and hashes pod templates.
//!
//! The ReplicaSet of a template is `<deployment>-<hash>`, and all its pods carry the hash as a
//! label, so that the sets of one Deployment never select each other's pods. ControllerRevisions are
//! named in the same way. The hash is ours (over the canonical JSON) and need not equal upstream's:
//! it is read back from the label or the name, never computed anew for what exists.

use serde_json::{Map, Value, json};

use api::{Object, kinds, schema};
use controller_runtime::Error;
use controller_runtime::view::ObjectRef;
use master_runtime::Api;
use registry::Subresource;

/// The label that keeps the pods of two templates apart.
pub(super) const HASH_LABEL: &str = "pod-template-hash";

/// Whether two templates are semantically equal. Ignores the hash label, the spelling of values,
/// and defaults that one template lacks because another version stored it.
pub(super) fn same(one: &Value, other: &Value) -> bool {
    // Most pairs differ in an image or are copies, which shows without defaulting them.
    if images(one).ne(images(other)) {
        return false;
    }
    let metadata = |template: &Value| without_hash(&template["metadata"], "/labels");
    if one["spec"] == other["spec"] && metadata(one) == metadata(other) {
        return true;
    }

    let one = complete(one);
    let other = complete(other);
    schema::semantic_eq("io.k8s.api.core.v1.PodTemplateSpec", Some(&one), Some(&other))
}

fn images(template: &Value) -> impl Iterator<Item = &str> {
    let containers = template["spec"]["containers"].as_array().into_iter().flatten();
    containers.map(|container| container["image"].as_str().unwrap_or_default())
}

/// A copy of `value` without the hash label in the map at `labels`.
fn without_hash(value: &Value, labels: &str) -> Value {
    let mut value = value.clone();
    if let Some(labels) = value.pointer_mut(labels).and_then(Value::as_object_mut) {
        labels.remove(HASH_LABEL);
    }
    value
}

/// A template without its hash label and with all defaults of its pods.
fn complete(template: &Value) -> Value {
    let mut template = without_hash(template, "/metadata/labels");
    if template.get("metadata").is_none_or(Value::is_null) {
        template["metadata"] = json!({});
    }
    kinds::pod_of_template(&mut template);
    template
}

/// The hash of a template. A different `collisions` count gives a different hash.
pub(super) fn hash(template: &Value, collisions: i64) -> String {
    let canonical = normalize(&without_hash(template, "/metadata/labels")).unwrap_or_default();
    let mut text = canonical.to_string();
    if collisions > 0 {
        text.push_str(&collisions.to_string());
    }

    // FNV-1a. JSON objects keep their keys sorted or as given; sorted here by `normalize`.
    let hash = text
        .bytes()
        .fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    safe_encode(hash)
}

/// Digits as letters without vowels, so that no hash spells a word.
fn safe_encode(hash: u32) -> String {
    const LETTERS: &[u8; 27] = b"bcdfghjklmnpqrstvwxz2456789";
    let digits = hash.to_string();
    digits.bytes().map(|digit| char::from(LETTERS[usize::from(digit) % LETTERS.len()])).collect()
}

/// Raises the owner's `status.collisionCount` after a name collision, which changes the next hash.
pub(super) async fn count_collision(owner: &ObjectRef, seen: i64, api: &Api) -> Result<(), Error> {
    let count = |object: &mut Object| {
        if object.uid() == owner.uid && object.int("/status/collisionCount").unwrap_or(0) == seen {
            object.set("/status/collisionCount", seen + 1);
        }
        Ok(())
    };
    api.modify(&owner.kind, &owner.key, Subresource::Status, count).await.map(drop)
}

/// Sorts keys, and drops nulls and empty metadata, labels and annotations. Other empty objects
/// stay, because they carry meaning (`emptyDir: {}`).
fn normalize(value: &Value) -> Option<Value> {
    match value {
        Value::Null => None,
        Value::Object(fields) => {
            let mut sorted: Vec<(&String, &Value)> = fields.iter().collect();
            sorted.sort_by_key(|(name, _)| *name);

            let mut normalized = Map::new();
            for (name, value) in sorted {
                let is_metadata = name == "metadata" || name == "labels" || name == "annotations";
                match normalize(value) {
                    Some(Value::Object(empty)) if empty.is_empty() && is_metadata => {}
                    Some(value) => {
                        normalized.insert(name.clone(), value);
                    }
                    None => {}
                }
            }
            Some(Value::Object(normalized))
        }
        Value::Array(items) => Some(items.iter().filter_map(normalize).collect()),
        plain => Some(plain.clone()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn sameness_ignores_what_says_nothing() {
        let plain = json!({"spec": {"volumes": [{"name": "v", "emptyDir": {}}]}});
        let noisy = json!({
            "metadata": {"creationTimestamp": null, "labels": {HASH_LABEL: "abc"}},
            "spec": {"nodeSelector": null, "volumes": [{"emptyDir": {}, "name": "v"}]},
        });
        assert!(same(&plain, &noisy));
        assert_eq!(hash(&plain, 0), hash(&noisy, 0));
        let complete = json!({
            "metadata": {}, "spec": {"dnsPolicy": "ClusterFirst", "volumes": [
                {"name": "v", "emptyDir": {}},
            ]},
        });
        assert!(same(&plain, &complete), "an older version stored no default");
        let with = |cpu: Value| {
            let container = json!({"name": "c", "resources": {"limits": {"cpu": cpu}}});
            json!({"spec": {"containers": [container]}})
        };
        assert!(same(&with(json!("1000m")), &with(json!(1))), "one amount in two spellings");
        assert!(!same(&with(json!("1000m")), &with(json!(2))));
        let other = json!({"spec": {"volumes": [{"name": "v", "hostPath": {}}]}});
        assert!(!same(&plain, &other));
        assert_ne!(hash(&plain, 0), hash(&plain, 1));
    }
}
