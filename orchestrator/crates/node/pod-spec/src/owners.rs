//! The workloads that a pod belongs to, from the pod alone: a node may not read ReplicaSets or Jobs,
//! and they may be gone before it is asked.

use api::Object;

/// A CronJob names a Job after itself and the minute of its schedule since 1970, which has this
/// many digits from 1989 to 2160.
const MINUTE_DIGITS: usize = 8;

/// The pod's controller, and the Deployment or CronJob above it, each as `Kind/name`.
pub fn owners(pod: &Object) -> Vec<String> {
    let Some(owner) = pod.controller() else { return Vec::new() };
    let is_minute =
        |text: &str| text.len() == MINUTE_DIGITS && text.bytes().all(|b| b.is_ascii_digit());
    let above = match owner.kind {
        "ReplicaSet" => pod.label("pod-template-hash").and_then(|hash| {
            Some(format!("Deployment/{}", owner.name.strip_suffix(hash)?.strip_suffix('-')?))
        }),
        "Job" => (owner.name.rsplit_once('-'))
            .filter(|(_, suffix)| is_minute(suffix))
            .map(|(name, _)| format!("CronJob/{name}")),
        _ => None,
    };

    [format!("{}/{}", owner.kind, owner.name)].into_iter().chain(above).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_deployment_and_a_cron_job_are_known_by_the_names_that_they_give() {
        for (kind, name, above) in [
            ("ReplicaSet", "my-web-5d9f", Some("Deployment/my-web")),
            ("ReplicaSet", "by-hand", None),
            ("Job", "db-backup-29971980", Some("CronJob/db-backup")),
            ("Job", "migrate-2", None),
            ("StatefulSet", "db-5d9f", None),
        ] {
            let owner = json!({
                "apiVersion": "v1", "kind": kind, "name": name, "uid": "u", "controller": true,
            });
            let meta = json!({"labels": {"pod-template-hash": "5d9f"}, "ownerReferences": [owner]});
            let found = owners(&Object::from_value(json!({"metadata": meta})).expect("an object"));
            assert_eq!(found[0], format!("{kind}/{name}"));
            assert_eq!(found.get(1).map(String::as_str), above);
        }
    }
}
