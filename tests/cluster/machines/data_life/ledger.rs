//! A workload of two claims, whose pod writes during backups, so that a torn set shows.
//!
//! The pod appends a byte to its log, and then one to its table. In every state that has existed,
//! the log is level with the table or one ahead. At each start the pod prints both sizes.

use jiff::Timestamp;
use serde_json::json;

use super::driver::Driver;
use super::lab::{Machine, last_line};
use super::model::Claim;
use super::volumes::claim_yaml;
use crate::seeds::patiently;

const LOG: Claim = Claim { namespace: "bank", name: "log" };
const TABLE: Claim = Claim { namespace: "bank", name: "table" };

/// `read` waits without starting a process, which keeps the writer cheap.
const WRITER: &str = r#"
    : >>/log/n; : >>/table/n; [ -p /dev/shm/idle ] || mkfifo /dev/shm/idle; exec 3<>/dev/shm/idle
    log=$(wc -c </log/n); table=$(wc -c </table/n)
    echo "found $log $table in start $(cat /proc/sys/kernel/random/uuid)"
    [ $log = $table ] || printf . >>/table/n
    while :; do printf . >>/log/n; printf . >>/table/n; read -t 0.005 <&3 || :; done"#;

/// The model of the workload, while it is installed.
#[derive(Default)]
pub(super) struct Ledger {
    /// The size of the table before the last backup that was reported.
    pub(super) saved: Option<u64>,
}

/// What the pod has printed at a start.
#[derive(PartialEq, Eq)]
pub(super) struct Start(String);

impl Driver<'_> {
    /// Backs up the ledger while it writes, and first installs it if it is absent.
    pub(super) fn save_ledger(&mut self, by_snapshot: bool) {
        self.repair_bucket();
        if self.ledger.is_none() {
            self.install_ledger();
        }

        let committed = table_size(self.master());
        if by_snapshot {
            self.snapshot();
        } else {
            for claim in [LOG, TABLE] {
                self.master().succeed(&format!("volume backup {}", claim.args()));
            }
        }
        self.ledger = Some(Ledger { saved: Some(committed) });
    }

    /// Makes sure that an installed ledger has a backup in the present place.
    pub(super) fn ensure_ledger_is_saved(&mut self) {
        if self.ledger.as_ref().is_some_and(|ledger| ledger.saved.is_none()) {
            self.save_ledger(false);
        }
    }

    fn install_ledger(&mut self) {
        let node = &self.machines[self.machines.len() - 1].node;
        let mut volumes =
            vec![json!({"name": "tools", "hostPath": {"path": "/var/backups/tools"}})];
        let mut mounts = vec![json!({"name": "tools", "mountPath": "/tools", "readOnly": true})];
        for claim @ Claim { name, .. } in [LOG, TABLE] {
            self.master().apply(&claim_yaml(claim, node, true));
            volumes.push(json!({"name": name, "persistentVolumeClaim": {"claimName": name}}));
            mounts.push(json!({"name": name, "mountPath": format!("/{name}")}));
        }

        let container = json!({
            "name": "main", "image": "testbox:v1", "imagePullPolicy": "Never",
            "command": ["/tools/busybox", "sh", "-ec", WRITER],
            "volumeMounts": mounts,
        });
        let pod = json!({
            "terminationGracePeriodSeconds": 0, "volumes": volumes, "containers": [container],
        });
        let labels = json!({"app": "ledger"});
        let workload = json!({
            "apiVersion": "apps/v1", "kind": "StatefulSet",
            "metadata": {"name": "ledger", "namespace": "bank"},
            "spec": {
                "selector": {"matchLabels": labels},
                "template": {"metadata": {"labels": labels}, "spec": pod},
            },
        });
        self.master().apply(&workload.to_string());
        self.expect_ledger(self.master(), None, 0, "its installation");
        self.changed = Timestamp::now();
    }

    /// Two machines that share a kernel cannot have the same running pod on their disks.
    pub(super) fn uninstall_ledger(&mut self) {
        if self.ledger.take().is_some() {
            self.master().succeed("delete namespace bank");
            [LOG, TABLE].into_iter().for_each(|claim| self.forget(claim));
        }
    }

    /// Saves the ledger, and takes the running cluster back to that backup, if a time can name it.
    pub(super) fn rewind_ledger(&mut self, by_snapshot: bool) {
        self.save_ledger(by_snapshot);
        if self.clock.is_some() || self.may_expire() {
            return;
        }
        let moment = Timestamp::now();
        let saved = self.ledger.as_ref().and_then(|ledger| ledger.saved).expect("it was saved");
        let most = table_size(self.master());
        patiently(|| (table_size(self.master()) > most + 20).then_some(()));

        let start = last_start(self.master());
        if self.features.rewinds_files {
            let rewind = format!("rewind -n bank --to {moment} --volumes --yes --wait");
            self.master().succeed(&rewind);
        } else {
            self.master().succeed("scale statefulset/ledger -n bank --replicas=0");
            self.master().succeed("wait pod/ledger-0 -n bank --for=delete --timeout=100s");
            for claim in [LOG, TABLE] {
                self.master().succeed(&format!("volume restore {} --at {moment}", claim.args()));
            }
            self.master().succeed("scale statefulset/ledger -n bank --replicas=1");
        }

        let found = self.expect_ledger(self.master(), start.as_ref(), saved, "its restore");
        assert!(found <= most, "restore: the ledger has not gone back to {most}");
        self.changed = Timestamp::now();
    }

    /// The last start of the ledger and the size of its table, if it runs on `node`.
    pub(super) fn ledger_on(&self, node: &str) -> Option<(Start, u64)> {
        self.ledger.as_ref()?;
        let host = self.master().succeed("get pod/ledger-0 -n bank -o jsonpath={.spec.nodeName}");
        if host != node {
            return None;
        }
        let start = patiently(|| last_start(self.master())).expect("progress: the ledger is down");
        Some((start, table_size(self.master())))
    }

    /// Waits for a start other than `former`, which must have found a state that has existed, with a
    /// table of `least` bytes or more. Returns the size of that table.
    pub(super) fn expect_ledger(
        &self,
        master: &Machine<'_>,
        former: Option<&Start>,
        least: u64,
        after: &str,
    ) -> u64 {
        let start = patiently(|| last_start(master).filter(|start| Some(start) != former));
        let Some(Start(line)) = start else {
            master.succeed("get pods,pvc -n bank -o wide");
            let volumes = master.succeed("volume ls -n bank");
            panic!("restore: after {after}, the ledger does not start: {}", last_line(&volumes));
        };

        let sizes: Vec<u64> = line.split(' ').map_while(|word| word.parse().ok()).collect();
        let [log, table] = sizes[..] else { panic!("the ledger has printed {line:?}") };
        assert!(
            log == table || log == table + 1,
            "restore: after {after}, the ledger is torn: its log has {log} and its table {table}"
        );
        assert!(table >= least, "restore: after {after}, the ledger has {table} of {least}");
        self.lab.count(&format!("compared: the ledger after {after}"));
        table
    }
}

fn last_start(master: &Machine<'_>) -> Option<Start> {
    let log = master.run_quietly("logs ledger-0 -n bank").ok()?;
    log.lines().find_map(|line| line.strip_prefix("found ")).map(|line| Start(line.to_owned()))
}

fn table_size(master: &Machine<'_>) -> u64 {
    let words = "exec ledger-0 -n bank -- /tools/busybox stat -c %s /table/n";
    let size = patiently(|| master.run(words).ok()?.trim().parse().ok());
    size.expect("progress: the ledger does not run")
}
