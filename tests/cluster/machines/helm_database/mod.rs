//! PostgreSQL with its log on a second claim, installed by Helm and under `pgbench`, comes back by
//! `rewind` and by `up --restore-from`: the suite `helm-database`.
//!
//! After each way back, the sums of `pgbench` agree, all that was committed before the backup is
//! there, and Helm upgrades the release. `HELM_DATABASE_RUNS` sets the number of runs.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;
use std::{env, fs};

use jiff::Timestamp;
use serde_json::Value;
use tests::machines::{Kubectl, Machine, Machines};
use tests::tools;
use tests::world::run;

use crate::volumes::postgres::{self, Postgres};

const TEST: &str = "helm_database::a_release_comes_back_by_both_ways";
const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/cluster/machines/helm_database/chart");

/// Each checkpoint removes the log before it, so tables and a log of two moments do not open.
const CHECKPOINTS: &str = "
    echo 'select pg_switch_wal(); checkpoint;' >/tmp/checkpoint.sql
    setsid sh -c 'pgbench -n -R 5 -T 600 -f /tmp/checkpoint.sql; true' >/dev/null 2>&1 </dev/null &";

#[test]
#[ignore = "suite helm-database"]
fn a_release_comes_back_by_both_ways() {
    let Some(helm) = tools::theirs("helm-4") else { return tests::skip(TEST, "needs Helm 4") };
    if !postgres::is_available(TEST) {
        return;
    }
    let runs = env::var("HELM_DATABASE_RUNS").map_or(1, |text| text.parse().expect("a number"));
    let dir = tempfile::tempdir().expect("a temporary folder can be made");
    let image = postgres::image(dir.path());

    let mut failures = 0;
    for number in 1..=runs {
        let start = Instant::now();
        let outcome = catch_unwind(AssertUnwindSafe(|| run_once(number, &helm, &image)));
        let verdict = if outcome.is_ok() { "passed" } else { "FAILED" };
        eprintln!("run {number} of {runs} has {verdict} in {:.0?}", start.elapsed());
        failures += usize::from(outcome.is_err());
    }
    assert!(failures == 0, "{failures} of {runs} runs have failed");
}

/// Odd runs lose all machines first, so their rewinds are those of a restored cluster.
fn run_once(number: usize, helm: &Path, image: &Path) {
    let backups = tempfile::tempdir().expect("a temporary folder can be made");
    let place = backups.path().to_str().expect("a plain path");
    let cluster = Machines::up("helm-database", 1, 0, &["--backup-url", place]);
    let spare = cluster.add("spare");
    run(cluster.orchestrator_command(&["image", "import"]).arg(image));

    let mut release = Release::install(&cluster, helm);
    let is_loss_last = number.is_multiple_of(2);
    if !is_loss_last {
        release.lose_all_machines(&spare, place);
    }
    release.rewind_a_bad_upgrade();
    release.rewind_an_uninstall();
    if is_loss_last {
        release.lose_all_machines(&spare, place);
    }
}

/// The release `db` in the namespace `default`.
struct Release<'a> {
    cluster: &'a Machines,
    master: &'a Machine,
    helm: PathBuf,
    round: u32,
}

/// A backup under load.
struct Backup {
    /// When the command had ended.
    time: Timestamp,
    /// The transactions that were committed before it began.
    committed: u64,
}

impl<'a> Release<'a> {
    fn install(cluster: &'a Machines, helm: &Path) -> Self {
        let release = Self { cluster, master: &cluster.masters[0], helm: helm.into(), round: 0 };
        run(&mut release.helm("install db . --wait --timeout=180s"));
        release.database().fill();
        release
    }

    /// The upgrade names an image that does not exist, so its pod can never become ready.
    fn rewind_a_bad_upgrade(&mut self) {
        let backup = self.back_up();
        self.spoil();
        run(&mut self.helm("upgrade db . --set=image=postgres:typo"));
        self.client().eventually_items("pods -l app=db", "the upgrade has its pod", |pods| {
            pods.iter().any(|pod| pod["spec"]["containers"][0]["image"] == "postgres:typo")
        });

        self.rewind(&backup);
        self.check(&backup, "a bad upgrade");
    }

    fn rewind_an_uninstall(&mut self) {
        let backup = self.back_up();
        self.spoil();
        run(&mut self.helm("uninstall db --wait --timeout=180s"));
        self.client().kubectl("delete pvc --all");
        self.client().eventually_items("pv", "the volumes are gone", <[_]>::is_empty);

        self.rewind(&backup);
        self.check(&backup, "`helm uninstall`");
    }

    fn lose_all_machines(&mut self, spare: &'a Machine, place: &str) {
        let backup = self.back_up();
        self.master.power_off();
        fs::remove_dir_all(self.master.data_dir()).expect("the folder is ours");

        spare.start(&["--restore-from", place]);
        self.master = spare;
        self.check(&backup, "the loss of all machines");
    }

    /// Starts the load, which ends with the pod, and saves everything.
    fn back_up(&self) -> Backup {
        let database = self.database();
        database.start_load();
        database.sh(CHECKPOINTS);
        let committed = database.transactions();
        run(&mut self.master.orchestrator_command(&["snapshot", "save"]));
        let time = Timestamp::now();

        database.wait_for_more_than(committed);
        Backup { time, committed }
    }

    /// A bad write, so that only the backup has sums that agree.
    fn spoil(&self) {
        self.database().sql("update pgbench_branches set bbalance = bbalance + 1");
    }

    fn rewind(&self, backup: &Backup) {
        let time = backup.time.to_string();
        let args = ["rewind", "--release", "db", "--to", &time, "--volumes", "--wait", "--yes"];
        let kubeconfig = self.master.data_dir().with_file_name("kubeconfig");
        run(self.master.orchestrator_command(&args).arg("--kubeconfig").arg(kubeconfig));

        // `--wait` has promised that the release works.
        self.database().sh("pg_isready");
    }

    fn check(&mut self, backup: &Backup, after: &str) {
        let found = self.database().check();
        let Backup { committed, .. } = *backup;
        assert!(found >= committed, "after {after}, {found} of {committed} transactions are back");

        let status: Value =
            serde_json::from_str(&run(&mut self.helm("status db -o json"))).expect("it is JSON");
        assert_eq!(status["info"]["status"], "deployed", "the release after {after}");

        self.round += 1;
        let round = self.round;
        run(&mut self.helm(&format!("upgrade db . --wait --timeout=180s --set=round={round}")));
        let database = self.database();
        assert_eq!(database.sh("echo $ROUND"), round.to_string(), "the upgrade after {after}");
        assert_eq!(database.check(), found, "the transactions of the upgrade after {after}");
        eprintln!("after {after}, {found} transactions are back, and {committed} had to be");
    }

    fn client(&self) -> Kubectl {
        self.cluster.via(self.master)
    }

    fn database(&self) -> Postgres {
        Postgres::existing(&self.client(), "db")
    }

    fn helm(&self, words: &str) -> Command {
        let mut command = self.cluster.world.command(&self.helm);
        command.env("HOME", self.cluster.dir()).env("HELM_KUBEAPISERVER", self.master.url());
        command.args(words.split(' ')).arg("--kubeconfig").arg(self.cluster.kubeconfig());
        command.current_dir(CHART);
        command
    }
}
