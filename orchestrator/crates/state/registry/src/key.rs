//! Where objects live in the store. No other file builds or reads such a path.
//!
//! Objects stand at kube-apiserver's own paths, `/registry/<kind>/<namespace>/<name>`, so that
//! either server can open what the other wrote. What is only ours stands below `/orchestrator/`:
//!
//! | key | what |
//! |---|---|
//! | `/orchestrator/format` | names the format of the store; see `claim.rs` |
//! | `/orchestrator/index/pods-by-node/<node>/<namespace>/<name>` | a copy of each bound pod, so that a node watches only its own |
//! | `/orchestrator/allocated/…` | service addresses, node ports and pod ranges, one key each |
//! | `/orchestrator/machines/{nodes,masters}/<name>` | the key and the pod range of a machine; a node's goes with its Node |
//! | `/orchestrator/quota-usage/<namespace>/<name>` | an upper bound of what is used of a quota; see `quota.rs` |
//! | `/orchestrator/elections/<component>/<identity>` | a candidate of a leader election |
//! | `/orchestrator/sessions/…` | a process that holds a lease; written by `store-client` |
//! | `/orchestrator/settings` | what all machines of the cluster agree on |
//! | `/orchestrator/versions/<master>` | the version that a master last started with |
//! | `/orchestrator/apiservers/<name>` | the address of a running API server, on its lease |
//! | `/orchestrator/images/in-use` | exists once anything was pushed |
//! | `/orchestrator/images/of/<namespace>/<uid>/<repository>:<table>/<name>` | a tag, a manifest or a blob of a pushed image |
//! | `/orchestrator/images/of/<namespace>/<uid>/:removed` | written by each removal of such records |
//! | `/orchestrator/volume-backups/{secret,in-use,lock}` | what the passwords of backups derive from; whether any was made; who makes one now |
//! | `/orchestrator/history/stamp` | the time and the user of the last write; see `history/` |
//! | `/orchestrator/history/deleted/<bucket>` | the hash of the key that was deleted last |

use std::net::IpAddr;

use api::claim::Claim;
use api::{Key, Kind};

/// Root of all objects.
pub const REGISTRY: &str = "/registry/";
/// Where each running kube-apiserver keeps its address, on a lease of seconds.
pub const MASTER_LEASES: &str = "/registry/masterleases/";
/// The namespaces, which every cluster has.
pub const NAMESPACES: &str = "/registry/namespaces/";
/// Names the format of the store.
pub const FORMAT: &str = "/orchestrator/format";
/// The cluster's settings.
pub const SETTINGS: &str = "/orchestrator/settings";
/// The flags of admission, in a cluster without masters: those of the API servers that run alone.
pub const API_SERVER_FLAGS: &str = "/orchestrator/apiserver-flags";
/// The versions of the masters.
pub const MASTER_VERSIONS: &str = "/orchestrator/versions/";
/// The addresses of the API servers that run.
pub const API_SERVERS: &str = "/orchestrator/apiservers/";
/// Names the key that encrypts Secrets, where several masters must agree on it; empty for none.
pub const ACTIVE_ENCRYPTION_KEY: &str = "/orchestrator/active-encryption-key";
/// The value of [`ACTIVE_ENCRYPTION_KEY`] that each master has adopted, by the master's name.
pub const ADOPTED_ENCRYPTION_KEYS: &str = "/orchestrator/adopted-encryption-keys/";
/// The rotation of the cluster's keys that is under way.
pub const ROTATION: &str = "/orchestrator/rotation/state";
/// How far each master is in it, by name.
pub const ROTATION_REPORTS: &str = "/orchestrator/rotation/masters/";
/// The background tasks that keep failing on each master, by its name.
pub const FAILING_TASKS: &str = "/orchestrator/failing-tasks/";
/// How the backups go on each master, by its name.
pub const BACKUP_REPORTS: &str = "/orchestrator/backups/masters/";
/// How the embedded store's continuous backup goes on each master, by its name.
pub const CONTINUOUS_BACKUP_REPORTS: &str = "/orchestrator/continuous-backup/";
/// The key by which API servers agree who compacts: upstream's own.
pub const COMPACT: &str = "compact_rev_key";
/// Root of the bindings of machines' names.
pub const MACHINES: &str = "/orchestrator/machines/";
/// The pod range that was given last.
pub const LAST_POD_RANGE: &str = "/orchestrator/allocated/last-pod-range";
/// When the last write was made, and by whom.
pub const STAMP: &str = "/orchestrator/history/stamp";
/// Root of all about pushed images.
pub const IMAGES: &str = "/orchestrator/images/";
/// Exists once anything was pushed.
pub const IMAGES_IN_USE: &str = "/orchestrator/images/in-use";
/// Root of their records.
pub const IMAGE_RECORDS: &str = "/orchestrator/images/of/";
/// The secret from which the passwords of the volumes' backups derive.
pub const VOLUME_BACKUP_SECRET: &str = "/orchestrator/volume-backups/secret";
/// Exists once a backup of a volume was begun.
pub const VOLUME_BACKUPS_IN_USE: &str = "/orchestrator/volume-backups/in-use";
/// The master that makes or prunes such backups now, on a lease.
pub const VOLUME_BACKUP_LOCK: &str = "/orchestrator/volume-backups/lock";
/// The tables of a repository.
pub const IMAGE_TAGS: &str = "tags";
pub const IMAGE_MANIFESTS: &str = "manifests";
pub const IMAGE_BLOBS: &str = "blobs";
const DELETIONS: &str = "/orchestrator/history/deleted/";
const PODS_BY_NODE: &str = "/orchestrator/index/pods-by-node/";
const QUOTA_USAGE: &str = "/orchestrator/quota-usage/";
const ELECTIONS: &str = "/orchestrator/elections/";
const SERVICE_IPS: &str = "/orchestrator/allocated/service-ips/";
const NODE_PORTS: &str = "/orchestrator/allocated/node-ports/";

/// Prefix of all objects of a kind, in one namespace or in all.
pub fn prefix(kind: &Kind, namespace: Option<&str>) -> String {
    below_prefix(kind, namespace, "")
}

fn below_prefix(kind: &Kind, namespace: Option<&str>, name: &str) -> String {
    let storage = &kind.stored().storage;
    match namespace {
        Some(namespace) if kind.namespaced => {
            [REGISTRY, storage, "/", namespace, "/", name].concat()
        }
        _ => [REGISTRY, storage, "/", name].concat(),
    }
}

/// Prefix of all objects of a custom resource, whose definition need not exist.
pub fn custom_prefix(group: &str, plural: &str) -> String {
    format!("{REGISTRY}{group}/{plural}/")
}

/// Key of one object.
pub fn object(kind: &Kind, key: &Key) -> String {
    below_prefix(kind, key.namespace.as_deref(), &key.name)
}

/// Reads a key of a kind back. `None` when it is no key of that kind.
pub fn parse(kind: &Kind, key: &[u8]) -> Option<Key> {
    let rest = std::str::from_utf8(key).ok()?.strip_prefix(REGISTRY)?;
    split(rest.strip_prefix(&*kind.stored().storage)?.strip_prefix('/')?, kind.namespaced)
}

/// Splits the key of an object into its [`prefix`] and its name.
pub(crate) fn split_name(key: &[u8]) -> (&[u8], &[u8]) {
    key.split_at(key.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1))
}

fn split(rest: &str, namespaced: bool) -> Option<Key> {
    let key = match (namespaced, rest.split_once('/')) {
        (true, Some((namespace, name))) if !namespace.is_empty() => {
            Key::namespaced(namespace, name)
        }
        (false, None) => Key::cluster(rest),
        _ => return None,
    };
    (!key.name.is_empty() && !key.name.contains('/')).then_some(key)
}

/// Prefix of the copies of one node's pods.
pub fn pods_by_node(node: &str) -> String {
    format!("{PODS_BY_NODE}{node}/")
}

/// Prefix of the copies of all nodes' pods.
pub fn pods_by_node_all() -> &'static str {
    PODS_BY_NODE
}

/// Key of the copy of a pod that is bound to a node.
pub fn pod_by_node(node: &str, key: &Key) -> String {
    format!("{PODS_BY_NODE}{node}/{key}")
}

/// Reads the key of such a copy back: its node and its pod.
pub fn parse_pod_by_node(key: &[u8]) -> Option<(String, Key)> {
    let rest = std::str::from_utf8(key).ok()?.strip_prefix(PODS_BY_NODE)?;
    let (node, rest) = rest.split_once('/')?;
    Some((node.to_owned(), split(rest, true)?))
}

/// Key of the binding of a joined node's name.
pub fn node_binding(name: &str) -> String {
    format!("{MACHINES}nodes/{name}")
}

/// Key of the binding of a master's name.
pub fn master_binding(name: &str) -> String {
    format!("{MACHINES}masters/{name}")
}

/// Key of the name that a pod range was last given to. That name's binding may have ended since.
pub fn pod_range_owner(range: api::IpRange) -> String {
    format!("/orchestrator/allocated/pod-ranges/{range}")
}

/// The name in the key of either binding.
pub fn parse_binding(key: &[u8]) -> Option<&str> {
    Some(std::str::from_utf8(key).ok()?.strip_prefix(MACHINES)?.split_once('/')?.1)
}

/// Prefix of the candidates for leading a component.
pub fn election(component: &str) -> String {
    format!("{ELECTIONS}{component}/")
}

/// Key of the version of a master.
pub fn master_version(name: &str) -> String {
    format!("{MASTER_VERSIONS}{name}")
}

/// Key of the address of a running API server.
pub fn api_server(name: &str) -> String {
    format!("{API_SERVERS}{name}")
}

/// Key that marks a claim as taken.
pub fn claim(claim: &Claim) -> String {
    match claim {
        Claim::ServiceAddress(address) => service_ip((*address).into()),
        Claim::NodePort(protocol, port) => format!("{NODE_PORTS}{protocol}/{port}"),
    }
}

/// Key that marks a cluster IP as taken.
pub(crate) fn service_ip(address: IpAddr) -> String {
    format!("{SERVICE_IPS}{address}")
}

/// Prefix of all taken service addresses.
pub fn service_ips() -> &'static str {
    SERVICE_IPS
}

/// Prefix of all taken node ports.
pub fn node_ports() -> &'static str {
    NODE_PORTS
}

/// Key of the upper bound of what is used of a quota.
pub fn quota_usage(quota: &Key) -> String {
    format!("{QUOTA_USAGE}{quota}")
}

/// Prefix of the records of a namespace's pushed images.
pub fn images_of(namespace: &str, uid: &str) -> String {
    format!("{IMAGE_RECORDS}{namespace}/{uid}/")
}

/// The namespace in a key below [`images_of`], and that prefix.
pub fn parse_images_of(key: &[u8]) -> Option<(&str, &str)> {
    let key = std::str::from_utf8(key).ok()?;
    let (namespace, rest) = key.strip_prefix(IMAGE_RECORDS)?.split_once('/')?;
    Some((namespace, key.strip_suffix(rest.split_once('/')?.1)?))
}

/// Key that each removal below [`images_of`] writes.
pub fn images_removed(images_of: &str) -> String {
    format!("{images_of}:removed")
}

/// Prefix of the records of one repository.
pub fn image_repository(images_of: &str, repository: &str) -> String {
    format!("{images_of}{repository}:")
}

/// Key of a record below [`image_repository`].
pub fn image_record(repository: &str, table: &str, name: &str) -> String {
    format!("{repository}{table}/{name}")
}

/// Reads the key of such a record back: its repository, table and name.
pub fn parse_image_record(key: &[u8]) -> Option<(&str, &str, &str)> {
    let rest = std::str::from_utf8(&key[parse_images_of(key)?.1.len()..]).ok()?;
    let (repository, rest) = rest.split_once(':')?;
    let (table, name) = rest.split_once('/')?;
    Some((repository, table, name))
}

/// Key whose versions list one share of all deletions.
pub(crate) fn deletions(bucket: u64) -> String {
    format!("{DELETIONS}{bucket}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::kinds;

    #[test]
    fn paths_are_those_of_kubernetes() {
        let key = Key::namespaced("default", "web");
        assert_eq!(object(&kinds::POD, &key), "/registry/pods/default/web");
        assert_eq!(object(&kinds::SERVICE, &key), "/registry/services/specs/default/web");
        assert_eq!(object(&kinds::EVENT_V1, &key), "/registry/events/default/web");
        assert_eq!(object(&kinds::NODE, &Key::cluster("n1")), "/registry/minions/n1");
        assert_eq!(object(&kinds::INGRESS, &key), "/registry/ingress/default/web");
        let class = Key::cluster("nginx");
        assert_eq!(object(&kinds::INGRESS_CLASS, &class), "/registry/ingressclasses/nginx");
        assert_eq!(prefix(&kinds::POD, Some("a")), "/registry/pods/a/");
        assert_eq!(prefix(&kinds::NODE, Some("a")), "/registry/minions/");
    }

    #[test]
    fn keys_survive_the_trip() {
        for kind in kinds::built_in() {
            let key = if kind.namespaced { Key::namespaced("a", "b") } else { Key::cluster("b") };
            assert_eq!(parse(kind, object(kind, &key).as_bytes()), Some(key));
        }
        let key = Key::namespaced("a", "b");
        let copy = pod_by_node("n1", &key);
        assert_eq!(parse_pod_by_node(copy.as_bytes()), Some(("n1".into(), key)));
    }

    #[test]
    fn foreign_keys_are_none_of_ours() {
        for bad in ["/registry/pods/a", "/registry/pods/a/b/c", "/registry/pods//b", "/x/a/b"] {
            assert_eq!(parse(&kinds::POD, bad.as_bytes()), None, "{bad}");
        }
        assert_eq!(parse(&kinds::NODE, b"/registry/minions/a/b"), None);
    }
}
