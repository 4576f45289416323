//! The workloads, and the clients that keep changing them. Clients run until they are dropped.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use http::Method;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::api::{self, Client, LISTS, PODS};
use super::history::{Append, GUARDED, ROLLING, Record, Recorder, STATEFUL, View};

pub const REPLICAS: [(&str, usize); 3] = [(ROLLING, 3), (STATEFUL, 3), (GUARDED, 3)];
pub const MIN_AVAILABLE: usize = 2;
/// The usual time between two changes of the workloads.
pub const CHANGE_INTERVAL: Duration = Duration::from_secs(2);
/// The annotation of a pod template that each roll-out changes.
const VERSION: &str = "version";
/// A Deployment without pods, whose status shows that the controllers work.
pub(super) const PROBE: &str = "probe";
/// Clients append to this many lists at a time, and move on to new ones after so many values.
const LISTS_AT_ONCE: u64 = 3;
const VALUES_PER_LISTS: u64 = 300;

/// The objects of a run, whose processes will have `marker` in their environment.
pub fn manifest(marker: &str) -> String {
    let from = |name, path| json!({"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}});
    let env = [
        json!({"name": "JEPSEN_RUN", "value": marker}),
        from("JEPSEN_POD", "metadata.name"),
        from("JEPSEN_UID", "metadata.uid"),
    ];
    let workload = |(app, replicas): (&str, usize)| {
        // Pods leave a lost node at once, but for those whose only way out is an eviction.
        let tolerations = ["not-ready", "unreachable"].map(|taint| {
            json!({
                "key": format!("node.kubernetes.io/{taint}"), "operator": "Exists",
                "effect": "NoExecute", "tolerationSeconds": (app != GUARDED).then_some(1),
            })
        });
        json!({
            "apiVersion": "apps/v1",
            "kind": if app == STATEFUL { "StatefulSet" } else { "Deployment" },
            "metadata": {"name": app},
            "spec": {
                "replicas": replicas,
                "selector": {"matchLabels": {"app": app}},
                "template": {
                    "metadata": {"labels": {"app": app}, "annotations": {VERSION: "0"}},
                    "spec": {
                        // The server goes on after SIGTERM, so a successor that is early meets it.
                        "terminationGracePeriodSeconds": 1,
                        "tolerations": tolerations,
                        "containers": [{"name": "main", "image": "testbox:v1", "env": env}],
                    },
                },
            },
        })
    };
    let budget = json!({
        "apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": GUARDED},
        "spec": {"minAvailable": MIN_AVAILABLE, "selector": {"matchLabels": {"app": GUARDED}}},
    });
    let items = Vec::from_iter(REPLICAS.into_iter().map(workload).chain([budget]));
    json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string()
}

/// The Deployment `web`, whose pods spread over the machines, and its Service.
pub(super) fn web(namespace: &str, replicas: usize) -> [Value; 2] {
    let (metadata, labels) =
        (json!({"name": "web", "namespace": namespace}), json!({"app": "web"}));
    let pod = json!({
        "terminationGracePeriodSeconds": 1,
        "topologySpreadConstraints": [{
            "topologyKey": "kubernetes.io/hostname", "maxSkew": 1,
            "whenUnsatisfiable": "DoNotSchedule", "labelSelector": {"matchLabels": labels},
        }],
        "volumes": [{"name": "scratch", "emptyDir": {"medium": "Memory"}}],
        "containers": [{
            "name": "main", "image": "testbox:v1",
            "volumeMounts": [{"name": "scratch", "mountPath": "/scratch"}],
            "readinessProbe": {"tcpSocket": {"port": 8080}, "periodSeconds": 1},
        }],
    });
    let deployment = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata,
        "spec": {
            "replicas": replicas, "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": pod},
        },
    });
    let service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": metadata,
        "spec": {"type": "NodePort", "selector": labels, "ports": [{"port": 80, "targetPort": 8080}]},
    });
    [deployment, service]
}

/// Changes [`PROBE`] whenever its controller has caught up, and records that. Clients at different
/// masters share the last generation that was `observed`.
pub(super) async fn probe_controllers(mut client: Client, observed: &AtomicU64, log: &Recorder) {
    let path = path_of(PROBE);
    loop {
        sleep(Duration::from_millis(500)).await;
        let Some(probe) = client.get(&path).await else { continue };
        let generation = probe["status"]["observedGeneration"].as_u64().unwrap_or(0);
        if observed.fetch_max(generation, Ordering::Relaxed) < generation {
            log.write(&Record::Reconcile(log.now()));
        }
        if probe["metadata"]["generation"] == generation {
            let patch = json!({"spec": {"revisionHistoryLimit": generation}});
            client.call(Method::PATCH, &path, Some(&patch)).await;
        }
    }
}

/// Reads a list and writes it back with one more value, again and again.
pub async fn append(mut client: Client, next: &AtomicU64, pause: Duration, log: &Recorder) {
    loop {
        sleep(pause).await;
        let value = next.fetch_add(1, Ordering::Relaxed);
        let list = format!("list-{}-{}", value / VALUES_PER_LISTS, value % LISTS_AT_ONCE);
        let (start, path) = (log.now(), format!("{LISTS}/{list}"));
        let (method, path, mut object) = match client.call(Method::GET, &path, None).await {
            Some((200, object)) => (Method::PUT, path.as_str(), object),
            Some((404, _)) => (Method::POST, LISTS, json!({"metadata": {"name": list}})),
            _ => continue,
        };
        let read = api::revision(&object);
        object["data"]["values"] =
            format!("{} {value}", api::text(&object["data"]["values"])).into();
        let answer = client.call(method, path, Some(&object)).await;
        let written = answer.filter(|(code, _)| *code < 300).map(|(_, new)| api::revision(&new));
        log.write(&Record::Append(Append { start, end: log.now(), list, read, value, written }));
    }
}

/// Changes the templates of the Deployment and the StatefulSet, and deletes the latter's pods.
pub async fn roll_out(mut client: Client, interval: Duration) {
    for turn in 1..usize::MAX {
        sleep(interval).await;
        let annotations = json!({VERSION: turn.to_string()});
        let patch = json!({"spec": {"template": {"metadata": {"annotations": annotations}}}});
        match turn % 4 {
            0 => client.call(Method::PATCH, &path_of(STATEFUL), Some(&patch)).await,
            2 => {
                client.call(Method::DELETE, &format!("{PODS}/{STATEFUL}-{}", turn % 3), None).await
            }
            _ => client.call(Method::PATCH, &path_of(ROLLING), Some(&patch)).await,
        };
    }
}

/// Asks for the eviction of each guarded pod, beginning with the `nth`. Several clients do so at
/// different masters, and only the budget holds them back.
pub async fn evict(mut client: Client, nth: usize, interval: Duration) {
    // The first eviction comes well before the first fault: one that is cut short holds the budget
    // for two minutes. The later ones are out of step with the roll-outs.
    let mut pause = Duration::ZERO;
    loop {
        sleep(std::mem::replace(&mut pause, interval * 3 / 4)).await;
        let Some(pods) = client.get(&format!("{PODS}?labelSelector=app={GUARDED}")).await else {
            continue;
        };
        let pods = api::items(&pods);
        for name in pods.iter().cycle().skip(nth).take(pods.len()).map(api::name) {
            let body =
                json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}});
            client.call(Method::POST, &format!("{PODS}/{name}/eviction"), Some(&body)).await;
        }
    }
}

/// Lists everything at one master.
pub async fn view(client: &mut Client) -> Option<View> {
    let mut versions = BTreeMap::new();
    for (app, _) in REPLICAS {
        let template = client.get(&path_of(app)).await?["spec"]["template"].take();
        versions.insert(app.to_owned(), version(&template));
    }
    let mut view = View::default();
    for object in api::items(&client.get(PODS).await?) {
        let pod = api::pod(object);
        // A Deployment replaces a pod that a kubelet has evicted, and leaves its object.
        if object["status"]["reason"] == "Evicted" && pod.app != STATEFUL && !pod.is_deleted {
            continue;
        }
        if versions.get(&pod.app) != Some(&version(object)) {
            view.outdated.insert(api::name(object));
        }
        view.pods.insert(api::name(object), pod);
    }
    for list in api::items(&client.get(LISTS).await?) {
        let values = api::text(&list["data"]["values"]);
        view.lists.insert(api::name(list), values.split(' ').flat_map(str::parse).collect());
    }
    let nodes = client.get("/api/v1/nodes").await?;
    view.ready_nodes =
        api::items(&nodes).iter().filter(|it| api::is_ready(it)).map(api::name).collect();
    Some(view)
}

fn version(pod: &Value) -> String {
    api::text(&pod["metadata"]["annotations"][VERSION])
}

fn path_of(app: &str) -> String {
    let resource = if app == STATEFUL { "statefulsets" } else { "deployments" };
    format!("/apis/apps/v1/namespaces/default/{resource}/{app}")
}
