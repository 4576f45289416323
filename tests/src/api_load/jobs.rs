//! The requests of each job, and one turn of it on one server.

use std::ops::Range;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use http::Method;
use serde_json::json;
use tests::load::failure::Failure;
use tokio::task::JoinSet;

use super::client::Client;
use super::servers::Servers;

/// The namespaces whose service accounts send the jobs, and a read each second beside them.
const TEAM: &str = "load";
const NEIGHBOUR: &str = "neighbour";
const PODS: &str = "/api/v1/namespaces/load/pods";
const CONFIG_MAPS: &str = "/api/v1/namespaces/load/configmaps";
pub(super) const CLIENTS: usize = 32;
pub(super) const CONNECTIONS: usize = 16;
/// A prime, by which reads and patches stride through the objects.
const STRIDE: usize = 7919;
/// A pod that is stored with about 10 kB, as is that of a typical Helm chart.
static POD_SPEC: LazyLock<String> = LazyLock::new(|| {
    let variable = |nth| {
        let value = format!("backend-{nth}.shop.svc.cluster.local");
        json!({"name": format!("BACKEND_{nth}_HOST"), "value": value})
    };
    let container = json!({
        "name": "web", "image": "example.test/web:v1", "ports": [{"containerPort": 8080}],
        "env": Vec::from_iter((0..56).map(variable)),
        "resources": {"requests": {"cpu": "100m", "memory": "64Mi"}},
    });
    json!({"containers": [container]}).to_string()
});

/// What is asked. `of` is the number of objects that exist.
#[derive(Clone, Copy, Debug)]
pub(super) enum Job {
    CreatePod,
    GetPod {
        of: usize,
    },
    PatchPod {
        of: usize,
    },
    ListPods {
        media: &'static str,
    },
    /// Patches, each of which is an event for every watcher.
    WatchPods {
        of: usize,
        watchers: usize,
    },
    CreateConfigMap,
    GetConfigMap {
        of: usize,
        clients: usize,
    },
}

/// What the turns of one job on one server add up to.
#[derive(Debug, Default)]
pub(super) struct Tally {
    pub(super) operations: usize,
    pub(super) time: Duration,
    pub(super) cpu: Duration,
    pub(super) latencies: Vec<Duration>,
    /// At the end of the last turn, with all watches open.
    pub(super) resident: u64,
}

/// Creates what the objects of the jobs need.
pub(super) async fn prepare(servers: &Servers) -> Result<(), Failure> {
    let client = servers.connect().await?;
    for name in [TEAM, NEIGHBOUR] {
        let accounts = format!("/api/v1/namespaces/{name}/serviceaccounts");
        let binding = json!({
            "metadata": {"name": name},
            "roleRef": {"kind": "ClusterRole", "name": "cluster-admin"},
            "subjects": [{"kind": "ServiceAccount", "namespace": name, "name": "default"}],
        });
        for (path, object) in [
            ("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", binding),
            ("/api/v1/namespaces", json!({"metadata": {"name": name}})),
            (&accounts, json!({"metadata": {"name": "default"}})),
        ] {
            client.call(Method::POST, path, object.to_string()).await?;
        }
    }
    Ok(())
}

/// Reads once a second, so that the limits between teams apply. Returns only a failure.
async fn read_beside(neighbour: Client) -> Failure {
    loop {
        let read = neighbour.call(Method::GET, "/api/v1/namespaces/default", String::new());
        match read.await {
            Ok(_) => tokio::time::sleep(Duration::from_secs(1)).await,
            Err(failure) => return failure,
        }
    }
}

impl Job {
    /// Sends the requests of these numbers.
    pub(super) async fn turn(
        self,
        servers: &Servers,
        requests: Range<usize>,
        tally: &mut Tally,
    ) -> Result<(), Failure> {
        let mut connections = Vec::new();
        for _ in 0..CONNECTIONS {
            connections.push(servers.connect().await?.as_account_of(TEAM).await?);
        }
        let (count, mut watching) = (requests.len(), JoinSet::new());
        if let Self::WatchPods { watchers, .. } = self {
            let revision = connections[0].revision(PODS).await?;
            for _ in 0..watchers {
                let client = servers.connect().await?.as_account_of(TEAM).await?;
                let mut watch = client.watch(PODS, &revision).await?;
                watching.spawn(async move {
                    client.events(PODS, &mut watch, count).await.map(|()| watch)
                });
            }
        }
        tally.operations += count * watching.len().max(1);
        let neighbour = servers.connect().await?.as_account_of(NEIGHBOUR).await?;

        let (cpu, begin, mut asking) = (servers.cpu(), Instant::now(), JoinSet::new());
        for (nth, client) in connections.iter().cycle().take(self.clients()).enumerate() {
            let share = requests.clone().skip(nth).step_by(self.clients());
            asking.spawn(self.ask(client.clone(), share));
        }
        let answered = tokio::select! {
            answered = asking.join_all() => answered,
            failure = read_beside(neighbour) => return Err(failure),
        };
        for latencies in answered {
            tally.latencies.extend(latencies?);
        }
        let _open: Vec<_> = watching.join_all().await.into_iter().collect::<Result<_, _>>()?;
        tally.time += begin.elapsed();
        tally.cpu += servers.cpu().saturating_sub(cpu);
        tally.resident = servers.resident();
        Ok(())
    }

    fn clients(self) -> usize {
        match self {
            Self::ListPods { .. } => 1,
            Self::GetConfigMap { clients, .. } => clients,
            _ => CLIENTS,
        }
    }

    /// One request after the other.
    async fn ask(
        self,
        mut client: Client,
        requests: impl Iterator<Item = usize>,
    ) -> Result<Vec<Duration>, Failure> {
        if let Self::ListPods { media } = self {
            client.accept = media;
        }
        let mut latencies = Vec::new();
        for nth in requests {
            let ((method, path, body), begin) = (self.request(nth), Instant::now());
            client.call(method, &path, body).await?;
            latencies.push(begin.elapsed());
        }
        Ok(latencies)
    }

    fn request(self, nth: usize) -> (Method, String, String) {
        let one = |all: &str, of: usize| format!("{all}/load-{}", nth * STRIDE % of);
        let create = |all: &str, kind: &str, field: &str, value: &str| {
            let metadata = format!(r#"{{"name":"load-{nth}","labels":{{"app":"load"}}}}"#);
            let body = format!(
                r#"{{"apiVersion":"v1","kind":"{kind}","metadata":{metadata},"{field}":{value}}}"#
            );
            (Method::POST, all.to_owned(), body)
        };
        let patch = |of: usize, label: &str| {
            let body = format!(r#"{{"metadata":{{"labels":{{"{label}":"{nth}"}}}}}}"#);
            (Method::PATCH, one(PODS, of), body)
        };
        match self {
            Self::CreatePod => create(PODS, "Pod", "spec", &POD_SPEC),
            Self::GetPod { of } => (Method::GET, one(PODS, of), String::new()),
            Self::PatchPod { of } => patch(of, "patched"),
            Self::ListPods { .. } => (Method::GET, PODS.to_owned(), String::new()),
            Self::WatchPods { of, .. } => patch(of, "watched"),
            Self::CreateConfigMap => {
                create(CONFIG_MAPS, "ConfigMap", "data", &format!(r#"{{"key":"{nth:0256}"}}"#))
            }
            Self::GetConfigMap { of, .. } => (Method::GET, one(CONFIG_MAPS, of), String::new()),
        }
    }
}
