//! The writes that an idle cluster makes all the time, and that a restore does without. The
//! continuous backup saves them with the next real change, or after some minutes. Pure.

use std::sync::LazyLock;

use serde::Deserialize;

use api::kinds::{EVENT, LEASE, NODE};
use api::user::NODE_PREFIX;
use backup_state::records::ROOT as BACKUPS;
use registry::key;
use store::command::Event;

/// The keys whose every change is bookkeeping.
static PREFIXES: LazyLock<Vec<String>> = LazyLock::new(|| {
    let fixed = [
        key::STAMP,
        key::COMPACT,
        key::API_SERVERS,
        key::MASTER_LEASES,
        key::FAILING_TASKS,
        key::BACKUP_REPORTS,
        key::CONTINUOUS_BACKUP_REPORTS,
    ];
    let mut prefixes = fixed.map(String::from).to_vec();
    prefixes.extend(["heads/", "locks/", "scrub/"].map(|records| format!("{BACKUPS}{records}")));
    prefixes.push(key::prefix(&EVENT, None));
    prefixes
});
static LEASES: LazyLock<String> = LazyLock::new(|| key::prefix(&LEASE, None));
static NODES: LazyLock<String> = LazyLock::new(|| key::prefix(&NODE, None));

/// The author in the value of [`key::STAMP`].
#[derive(Deserialize)]
struct Stamp<'a> {
    #[serde(rename = "u")]
    user: &'a str,
}

/// Whether all changes of one revision are bookkeeping.
pub(super) fn can_wait(revision: &[Event]) -> bool {
    revision.iter().all(|event| {
        let is_below = |prefix: &String| event.kv.key.starts_with(prefix.as_bytes());
        let is_update = event.growth() == 0;

        // A kubelet reports its Node every five minutes, and again after a restore.
        PREFIXES.iter().any(is_below)
            || is_update && is_below(&LEASES)
            || is_update && is_below(&NODES) && is_by_kubelet(revision)
    })
}

fn is_by_kubelet(revision: &[Event]) -> bool {
    let stamp = revision.iter().find(|event| event.kv.key == key::STAMP);
    let stamp = stamp.and_then(|event| serde_json::from_slice::<Stamp<'_>>(&event.kv.value).ok());
    stamp.is_some_and(|stamp| stamp.user.starts_with(NODE_PREFIX))
}

#[cfg(test)]
mod tests {
    use store::command::{EventKind, KeyValue};

    use super::*;

    fn put(key: &str, version: i64, value: String) -> Event {
        let key = key.to_owned().into();
        let kv = KeyValue { key, version, value: value.into(), ..KeyValue::default() };
        Event { kind: EventKind::Put, kv, prev: None }
    }

    #[test]
    fn heartbeats_wait_and_what_users_write_does_not() {
        for (path, version, user, expected) in [
            ("/registry/leases/kube-node-lease/n1", 2, "system:node:n1", true),
            ("/registry/leases/shop/leader", 1, "admin", false),
            ("/registry/minions/n1", 2, "system:node:n1", true),
            ("/registry/minions/n1", 1, "system:node:n1", false),
            ("/registry/minions/n1", 2, "admin", false),
            ("/registry/pods/shop/web", 2, "system:node:n1", false),
            ("/registry/events/shop/web.1", 1, "system:node:n1", true),
            ("/orchestrator/backups/heads/place", 2, "", true),
            ("/orchestrator/backups/entries/place/1", 1, "", false),
        ] {
            let stamp = put(key::STAMP, 2, format!(r#"{{"t":1,"u":"{user}"}}"#));
            let revision = [put(path, version, String::new()), stamp];
            assert_eq!(can_wait(&revision), expected, "{path} {version} {user}");
        }
    }
}
