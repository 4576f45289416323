//! The claims of one pod are saved in one pause, and come back together.

use serde_json::Value;
use tests::machines::Machines;
use tests::process::eventually;
use tests::world::{run, text};

use super::backups::{command, volume_of};
use super::postgres;

/// It notes how many lines it finds at its start. Then it appends to its log and its table in turn.
const DATABASE: &str = r#"
apiVersion: apps/v1
kind: Deployment
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata:
      labels: {app: db}
      annotations: {volumes.orchestrator.local/hook-command: echo >>/log/hooks}
    spec:
      terminationGracePeriodSeconds: 1
      volumes:
      - {name: log, persistentVolumeClaim: {claimName: log}}
      - {name: table, persistentVolumeClaim: {claimName: table}}
      containers:
      - name: db
        image: postgres:test
        volumeMounts: [{name: log, mountPath: /log}, {name: table, mountPath: /table}]
        command:
        - sh
        - -c
        - |
          touch /log/n /table/n; echo $(wc -l </log/n) $(wc -l </table/n) >/tmp/found
          while :; do echo >>/log/n; echo >>/table/n; usleep 2000; done
"#;

const DUMP: &str = "
apiVersion: v1
kind: Pod
metadata: {name: dump}
spec:
  terminationGracePeriodSeconds: 1
  volumes:
  - {name: table, persistentVolumeClaim: {claimName: table}}
  - {name: dumps, persistentVolumeClaim: {claimName: dumps}}
  containers:
  - name: dump
    image: postgres:test
    volumeMounts: [{name: table, mountPath: /table}, {name: dumps, mountPath: /dumps}]
    command: [busybox, sleep, '600']
";

/// The lines that the running pod has found in its log and in its table.
fn found(cluster: &Machines) -> [u64; 2] {
    eventually("the pod runs", || {
        let output = cluster.try_kubectl("exec deployment/db -- busybox cat /tmp/found");
        let text = String::from_utf8(output.stdout).ok()?;
        let (log, table) = text.trim().split_once(' ')?;
        Some([log.parse().ok()?, table.parse().ok()?])
    })
}

fn node_of(cluster: &Machines, claim: &Value) -> Value {
    let name = claim["spec"]["volumeName"].as_str().expect("it is bound");
    let volume = cluster.json(&format!("pv {name}"));
    volume["metadata"]["annotations"]["local.path.provisioner/selected-node"].clone()
}

#[test]
#[ignore = "suite volumes"]
fn a_log_and_its_table_are_saved_in_one_pause_and_come_back_together() {
    if !postgres::is_available("volumes::sets") {
        return;
    }
    let folder = tempfile::tempdir().expect("made");
    let place = format!("--backup-url={}", folder.path().display());
    let cluster =
        Machines::up("volume-sets", 1, 1, &[&place, "--volume-backup-schedule-cron=none"]);
    let on_master = |args: &[&str]| run(&mut cluster.masters[0].orchestrator_command(args));
    let as_user = |args: &[&str]| {
        run(cluster.orchestrator_command(args).env("KUBECONFIG", cluster.kubeconfig()))
    };
    postgres::import(&cluster);
    for claim in ["log", "table"] {
        postgres::create_claim(&cluster, claim, "node-1");
    }
    cluster.kubectl("label pvc table app.kubernetes.io/managed-by=Helm");
    cluster.kubectl("annotate pvc table meta.helm.sh/release-name=shop");
    cluster.apply(DATABASE);
    cluster.kubectl("rollout status deployment db --timeout=120s");
    assert_eq!(found(&cluster), [0, 0]);

    let output = on_master(&["volume", "backup", "log"]);
    assert!(output.contains("default/table: version "), "{output}");
    // On a busy machine an automatic backup has come first.
    let backups = on_master(&["volume", "backups", "log"]).lines().count() - 1;
    let hooks = cluster.kubectl("exec deployment/db -- busybox wc -l /log/hooks");
    assert_eq!(hooks.trim(), format!("{backups} /log/hooks"));

    as_user(&["volume", "restore", "table"]);
    let [log, table] = found(&cluster);
    assert!(table > 0 && (log == table || log == table + 1), "{log} and {table}");

    cluster.kubectl("delete deployment/db pvc/log pvc/table");
    as_user(&["volume", "restore", "log", "--size=1Gi", "--to=node-1"]);
    as_user(&["volume", "restore", "table", "--size=1Gi"]);
    let claim = cluster.json("pvc table");
    assert_eq!(node_of(&cluster, &claim), "node-1");
    assert_eq!(claim["metadata"]["labels"]["app.kubernetes.io/managed-by"], "Helm");
    let annotations = &claim["metadata"]["annotations"];
    assert_eq!(annotations["meta.helm.sh/release-name"], "shop");
    assert_eq!(annotations["volume.kubernetes.io/selected-node"], Value::Null);

    cluster.apply(DATABASE);
    assert_eq!(found(&cluster), [log, table]);
}

#[test]
#[ignore = "suite volumes"]
fn a_claim_that_a_job_has_mounted_beside_another_is_not_restored_with_it() {
    if !postgres::is_available("volumes::sets") {
        return;
    }
    let folder = tempfile::tempdir().expect("made");
    let place = format!("--backup-url={}", folder.path().display());
    let cluster = Machines::up("volume-job", 1, 0, &[&place, "--volume-backup-schedule-cron=none"]);
    postgres::import(&cluster);
    for claim in ["log", "table", "dumps"] {
        postgres::create_claim(&cluster, claim, "master-1");
    }
    cluster.apply(DATABASE);
    cluster.apply(DUMP);
    found(&cluster);
    cluster.kubectl("wait pod/dump --for=condition=Ready --timeout=120s");

    let output = run(&mut command(&cluster.masters[0], "volume backup table"));
    let saved = output.split_once("default/table: version ").expect("it is saved").1;
    assert!(output.contains("default/dumps: version "), "{output}");
    cluster.kubectl("delete pod dump");

    let directory = || volume_of(&cluster, "dumps")["spec"]["local"]["path"].clone();
    let before = directory();
    let mut restore = cluster.orchestrator_command(&["volume", "restore", "table", "--version"]);
    restore.arg(&saved[..8]).env("KUBECONFIG", cluster.kubeconfig());
    let output = restore.output().expect("it starts");
    let printed = text(&output);
    assert!(
        output.status.success() && printed.contains("default/log is restored too"),
        "{printed}"
    );
    assert_eq!(directory(), before);
}
