//! A database that Helm has installed, with two claims, comes back by `rewind`: after a bad upgrade,
//! after the loss of its claims, after a bad write, and from the backups alone.

use std::path::PathBuf;

use jiff::{SignedDuration, Timestamp};
use serde_json::Value;
use tests::cluster::Cluster;
use tests::process::eventually;
use tests::tools;
use tests::world::{run, text};

use crate::rewind::{assert_has, now, ours};

const TEST: &str = "rewind_release::a_database_comes_back_whole";

const DATABASE: &str = "
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: db
        image: '{{ .Values.image }}'
        imagePullPolicy: Never
        args: [sleep, '999']
        volumeMounts: [{name: data, mountPath: /data}, {name: log, mountPath: /log}]
  volumeClaimTemplates:
  - {metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}
  - {metadata: {name: log}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}
";

struct Database {
    cluster: Cluster,
    helm: PathBuf,
}

#[test]
fn a_database_comes_back_whole() {
    if !tests::root(TEST) {
        return;
    }
    let Some(helm) = tools::theirs("helm-4") else { return tests::skip(TEST, "needs Helm 4") };
    let backups = tempfile::tempdir().expect("a folder");
    let location = backups.path().to_str().expect("UTF-8");
    let db = Database { cluster: Cluster::up_with("release", &["--backup-url", location]), helm };
    let cluster = &db.cluster;

    db.install();
    db.write("saved");
    db.succeed(&["snapshot", "save"]);
    let saved = now(cluster);
    db.write("later");

    a_bad_upgrade_is_undone_and_helm_goes_on(&db);
    claims_that_were_made_anew_get_their_files_from_the_trash(&db);

    let done = ours(cluster, &format!("rewind pvc/data-db-0 --to {saved} -y"), 0);
    assert_has(&done, &["restore persistentvolumeclaim/log-db-0", "has the backup"]);
    db.expect("saved");

    db.write("lost");
    db.helm("uninstall db --wait");
    cluster.kubectl("delete pvc --all");
    let rewind = format!("rewind --release db --to {saved} --from {location} --volumes -y --wait");
    assert_has(&ours(cluster, &rewind, 0), &["from the backup in", "has the backup"]);
    db.expect("saved");
    db.helm("upgrade db chart --wait");
}

fn a_bad_upgrade_is_undone_and_helm_goes_on(db: &Database) {
    let cluster = &db.cluster;
    db.helm("upgrade db chart --set image=mistyped:v1");
    eventually("the pod has the bad image", || {
        let images = cluster.kubectl("get pods -o jsonpath={..image}");
        images.contains("mistyped").then_some(())
    });

    // The time of Helm's write keeps its operation, and the instant before undoes it.
    let changes =
        "get --raw /orchestrator/v1/history/apis/apps/v1/namespaces/default/statefulsets/db";
    let changes: Value =
        serde_json::from_str(&cluster.kubectl(&format!("{changes}?status=false"))).expect("JSON");
    let written: Timestamp =
        changes["items"][0]["time"].as_str().expect("a time").parse().expect("a time");
    let plan = |to: Timestamp| ours(cluster, &format!("rewind --to {to} --dry-run"), 0);
    assert_has(&plan(written), &["Nothing in default differs"]);
    assert_has(&plan(written - SignedDuration::from_micros(1)), &["a copy of 1"]);

    let done = ours(cluster, "rewind --release db --revision 1 -y --wait", 0);
    assert_has(&done, &["replace pod/db-0", "keep their present files: data-db-0, log-db-0"]);
    db.expect("later");
    assert_has(&db.helm("history db"), &["superseded", "Rollback to 1"]);
    assert_has(&db.helm("list -o json"), &[r#""revision":"3""#, r#""status":"deployed""#]);

    db.helm("upgrade db chart --wait");
    db.helm("rollback db 3 --wait");
}

fn claims_that_were_made_anew_get_their_files_from_the_trash(db: &Database) {
    let cluster = &db.cluster;
    let then = now(cluster);
    let rewind = format!("rewind --to {then} -y");
    cluster.kubectl("delete pvc --all --wait=false");
    cluster.kubectl("delete pod db-0");
    db.write("newer");

    let before = now(cluster);
    assert_has(&ours(cluster, &rewind, 0), &["replace persistentvolumeclaim/data-db-0"]);
    db.expect("later");
    assert_has(&ours(cluster, &rewind, 0), &["Nothing in default differs"]);
    let by_name = ours(cluster, &format!("rewind pvc/data-db-0 --to {then} -y"), 0);
    assert_has(&by_name, &["keep their present files"]);

    ours(cluster, &format!("rewind --to {before} -y"), 0);
    db.expect("newer");
}

impl Database {
    fn install(&self) {
        let chart = self.cluster.dir().join("chart");
        std::fs::create_dir_all(chart.join("templates")).expect("the folder is ours");
        for (name, content) in [
            ("Chart.yaml", "{apiVersion: v2, name: db, version: 1.0.0}"),
            ("values.yaml", "image: testbox:v1"),
            ("templates/db.yaml", DATABASE),
        ] {
            std::fs::write(chart.join(name), content).expect("the folder is ours");
        }
        self.helm("install db chart --wait");
    }

    fn helm(&self, words: &str) -> String {
        let mut command = self.cluster.world.command(&self.helm);
        command.env("HOME", self.cluster.dir()).env("KUBECONFIG", self.cluster.kubeconfig());
        run(command.args(words.split(' ')).current_dir(self.cluster.dir()))
    }

    fn succeed(&self, args: &[&str]) {
        let output = self.cluster.orchestrator(args);
        assert!(output.status.success(), "{}", text(&output));
    }

    fn write(&self, row: &str) {
        for folder in ["data", "log"] {
            let write = format!("exec db-0 -- testbox write /{folder}/row {row}");
            eventually("the pod runs", || {
                self.cluster.try_kubectl(&write).status.success().then_some(())
            });
        }
    }

    /// The first pod that answers must have this row in both claims.
    #[track_caller]
    fn expect(&self, row: &str) {
        eventually("the pod runs", || {
            self.cluster.try_kubectl("exec db-0 -- testbox id").status.success().then_some(())
        });
        for folder in ["data", "log"] {
            assert_eq!(
                self.cluster.kubectl(&format!("exec db-0 -- testbox cat /{folder}/row")).trim(),
                row
            );
        }
    }
}
