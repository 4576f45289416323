//! Jobs, StatefulSets, DaemonSets and CronJobs with real containers and the real kubectl, while the
//! cluster is killed again and again.

use std::collections::BTreeSet;
use std::process::Stdio;
use std::time::Duration;

use serde_json::{Value, json};
use tests::cluster::Cluster;

const MANIFEST: &str = r#"
apiVersion: batch/v1
kind: Job
metadata: {name: count}
spec:
  completions: 12
  parallelism: 3
  completionMode: Indexed
  template:
    spec:
      restartPolicy: Never
      terminationGracePeriodSeconds: 1
      containers:
      - {name: c, image: "testbox:v1", args: [sleep, "1", then, env]}
---
apiVersion: v1
kind: Service
metadata: {name: peers}
spec: {clusterIP: None, selector: {app: db}, ports: [{port: 8080}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  replicas: 2
  serviceName: peers
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: c, image: "testbox:v1", args: [http]}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: writer}
spec:
  replicas: 2
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: writer}}
  template:
    metadata: {labels: {app: writer}}
    spec:
      terminationGracePeriodSeconds: 1
      volumes: [{name: out, hostPath: {path: OUT, type: DirectoryOrCreate}}]
      containers:
      - name: c
        image: busybox:test
        volumeMounts: [{name: out, mountPath: /out}]
        command:
        - sh
        - -c
        - read id </proc/sys/kernel/random/uuid; while echo $id >>/out/$HOSTNAME; do sleep 0.1; done
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: log}
spec:
  selector: {matchLabels: {app: log}}
  template:
    metadata: {labels: {app: log}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: c, image: "testbox:v1", args: [http]}]
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: tick}
spec:
  schedule: "@every 1s"
  jobTemplate:
    spec:
      template:
        spec:
          restartPolicy: OnFailure
          containers: [{name: c, image: "testbox:v1", args: [exit, "0"]}]
"#;

#[test]
fn workloads_run_whatever_happens_to_the_cluster() {
    if !tests::root("workloads::workloads_run_whatever_happens_to_the_cluster") {
        return;
    }
    let mut cluster = Cluster::up("workloads");
    let manifest = cluster.dir().join("workloads.yaml");
    let image = crate::streams::busybox(cluster.dir());
    let import = cluster.orchestrator(&["image", "import", &image.to_string_lossy()]);
    assert!(import.status.success(), "{import:?}");
    let out = cluster.dir().join("out");
    std::fs::write(&manifest, MANIFEST.replace("OUT", &out.to_string_lossy()))
        .expect("the folder is ours");
    cluster.kubectl(&format!("apply -f {}", manifest.display()));
    each_ordinal_had_one_writer(&cluster, 1);
    for nth in 0..4 {
        cluster.kubectl("delete pods -l app=writer --wait=false");
        std::thread::sleep(Duration::from_millis(500 + 300 * nth));
        cluster.process.kill();
        cluster.up_again();
    }
    cluster.kubectl("wait job/count --for=condition=complete --timeout=120s");
    every_index_ran_once(&cluster);
    each_ordinal_had_one_writer(&cluster, 2);
    cluster.kubectl("rollout status statefulset/db --timeout=60s");
    cluster.kubectl("rollout status daemonset/log --timeout=60s");
    pods_have_names_for_life(&cluster);
    revisions_come_back(&cluster);
    cluster.eventually_items("cronjobs", "the CronJob has run", |crons| {
        crons.iter().any(|cron| cron["status"]["lastSuccessfulTime"].is_string())
    });
    cluster.kubectl(&format!("delete -f {} --timeout=60s", manifest.display()));
    cluster.eventually_items("pods", "the pods are gone", <[Value]>::is_empty);
    a_budget_holds(&mut cluster);
    cluster.purge();
}

/// Nobody replaces these pods, so however often they are evicted, two must stay.
fn a_budget_holds(cluster: &mut Cluster) {
    let evictions = ["a", "b", "c", "d", "e"].map(|name| {
        cluster.kubectl(&format!("run {name} --image=testbox:v1 -l app=kept -- http"));
        let body =
            json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}});
        let file = cluster.dir().join(name);
        std::fs::write(&file, body.to_string()).expect("the folder is ours");
        format!(
            "create --raw /api/v1/namespaces/default/pods/{name}/eviction -f {}",
            file.display()
        )
    });
    cluster.kubectl("create pdb kept --selector=app=kept --min-available=2");
    cluster
        .eventually_items("pdb", "three may go", |all| all[0]["status"]["disruptionsAllowed"] == 3);
    for round in 0..3 {
        let evict = |line: &String| {
            cluster.kubectl_command(line).stdout(Stdio::null()).stderr(Stdio::null()).spawn()
        };
        let mut clients: Vec<_> =
            evictions.iter().map(evict).collect::<Result<_, _>>().expect("kubectl starts");
        clients[round].wait().expect("kubectl ends");
        cluster.process.kill();
        cluster.up_again();
        for mut client in clients {
            client.wait().expect("kubectl ends");
        }
    }
    cluster.eventually_items("pdb", "the budget is used up", |all| {
        all[0]["status"]["disruptionsAllowed"] == 0
    });
    let mut staying = cluster.items("pods");
    staying.retain(|pod| pod["metadata"]["deletionTimestamp"].is_null());
    assert!(staying.len() >= 2, "{staying:?}");
}

/// Each container keeps appending an id of its own to the file of its ordinal, so two at once
/// would interleave. Waits until so many have written to each file.
fn each_ordinal_had_one_writer(cluster: &Cluster, containers: usize) {
    cluster.eventually_items("pods", "the containers have written", |_| {
        ["out/writer-0", "out/writer-1"].iter().all(|file| {
            let text = std::fs::read_to_string(cluster.dir().join(file)).unwrap_or_default();
            let mut ids: Vec<&str> = text.lines().collect();
            ids.dedup();
            assert_eq!(ids.iter().collect::<BTreeSet<_>>().len(), ids.len(), "{file}: {ids:?}");
            ids.len() >= containers
        })
    });
}

fn every_index_ran_once(cluster: &Cluster) {
    let status = &cluster.json("job count")["status"];
    assert_eq!((&status["succeeded"], &status["completedIndexes"]), (&12.into(), &"0-11".into()));
    let logs = cluster.kubectl("logs -l job-name=count --tail=-1 --max-log-requests=12");
    let indexes = logs.lines().filter_map(|line| line.strip_prefix("JOB_COMPLETION_INDEX="));
    let mut said: Vec<i64> = indexes.map(|text| text.parse().expect("an index")).collect();
    said.sort_unstable();
    assert_eq!(said, (0..12).collect::<Vec<i64>>());
}

fn pods_have_names_for_life(cluster: &Cluster) {
    let uid = |pod: &Value| pod["metadata"]["uid"].clone();
    let before = cluster.json("pod db-1");
    cluster.kubectl("delete pod db-1 --timeout=60s");
    cluster.kubectl("rollout status statefulset/db --timeout=60s");
    let after = cluster.json("pod db-1");
    assert_ne!(uid(&before), uid(&after), "another pod of the same name");
    assert_eq!(after["spec"]["hostname"], "db-1");
}

fn revisions_come_back(cluster: &Cluster) {
    let image = |pod: &str| {
        let pod = cluster.json(&format!("pod {pod}"));
        pod["spec"]["containers"][0]["image"].as_str().expect("it has one").to_owned()
    };
    for kind in ["statefulset/db", "daemonset/log"] {
        cluster.kubectl(&format!("set image {kind} c=testbox:v2"));
        cluster.kubectl(&format!("rollout status {kind} --timeout=60s"));
    }
    assert_eq!(image("db-0"), "testbox:v2");
    for kind in ["statefulset/db", "daemonset/log"] {
        cluster.kubectl(&format!("rollout undo {kind}"));
        cluster.kubectl(&format!("rollout status {kind} --timeout=60s"));
        let history = cluster.kubectl(&format!("rollout history {kind}"));
        assert!(history.contains("\n3 ") && !history.contains("\n1 "), "{history}");
    }
    assert_eq!(image("db-0"), "testbox:v1");
}
