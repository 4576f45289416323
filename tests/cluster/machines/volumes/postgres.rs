//! PostgreSQL on a claim, under `pgbench`: the witness that a copy of a volume is a state that existed.
//!
//! Each transaction adds one amount to an account, a teller and a branch, and records it in the
//! history. So the four sums agree in every state that the database has had.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tests::machines::{Kubectl, Machines};
use tests::process::{eventually, poll_interval};
use tests::world::{run, text};

pub(crate) const IMAGE: &str = "postgres:test";
/// `initdb`, or a recovery, on a busy machine.
const START_PATIENCE: Duration = Duration::from_secs(180);

/// Makes `layer.tar` of this machine's PostgreSQL, in `$1`.
const MAKE_LAYER: &str = r#"
    mkdir -p layer/bin layer/etc layer/tmp; chmod 1777 layer/tmp
    files=$(for name in postgres initdb psql pgbench pg_isready; do echo $1/bin/$name; done
        for name in plpgsql dict_snowball amcheck; do echo $1/lib/$name.so; done)
    cp -rL --parents $files $(ldd $1/bin/postgres | grep -o '/[^ ]*/ld-[^ ]*') /usr/share/postgresql layer
    cp -L $(ldd $files | grep -o '=> /[^ ]*' | cut -c4- | sort -u) layer/usr/lib
    cp /bin/busybox layer/bin; ln -s busybox layer/bin/sh; ln -s $1/bin/* layer/bin
    echo postgres:x:999:999::/tmp:/bin/sh >layer/etc/passwd
    tar -C layer -cf layer.tar .; rm -r layer; sha256sum layer.tar"#;
const SERVE: &str = "
    [ -d /data/db ] || { rm -rf /data/new
        initdb -D /data/new --data-checksums --no-locale --auth=trust --wal-segsize=4 && mv /data/new /data/db; }
    exec postgres -D /data/db -k /tmp -c listen_addresses= -c jit=off -c shared_buffers=16MB \
        -c min_wal_size=16MB -c max_wal_size=32MB";
const SUMS: &str = "select (select sum(abalance) from pgbench_accounts),
    (select sum(tbalance) from pgbench_tellers), (select sum(bbalance) from pgbench_branches),
    (select coalesce(sum(delta), 0) from pgbench_history),
    (select count(*) from pgbench_accounts), (select count(*) from pgbench_history)";

/// The folder of the newest PostgreSQL that is installed.
fn installation() -> Option<PathBuf> {
    let versions = std::fs::read_dir("/usr/lib/postgresql").ok()?.flatten().map(|it| it.path());
    versions.filter(|folder| folder.join("bin/pgbench").exists()).max()
}

/// Whether the machine has root and PostgreSQL. Otherwise `test` counts as skipped.
pub(crate) fn is_available(test: &str) -> bool {
    if installation().is_none() {
        tests::skip(test, "needs PostgreSQL");
        return false;
    }
    tests::root(test)
}

/// An archive of [`IMAGE`] in `dir`, which is made unless it is there.
pub(crate) fn image(dir: &Path) -> PathBuf {
    let (folder, archive) = (dir.join("postgres-image"), dir.join("postgres.tar"));
    if archive.exists() {
        return archive;
    }
    std::fs::create_dir(&folder).expect("the folder is ours");
    let mut make = Command::new("sh");
    let sum = run(make.current_dir(&folder).args(["-ec", MAKE_LAYER, "-"]).args(installation()));
    let env = ["PATH=/bin", "PGHOST=/tmp"];
    let config = json!({
        "os": "linux", "config": {"User": "999:999", "Env": env, "StopSignal": "SIGINT"},
        "rootfs": {"diff_ids": [format!("sha256:{}", &sum[..64])]},
    });
    let manifest = json!([{"Config": "config.json", "RepoTags": [IMAGE], "Layers": ["layer.tar"]}]);
    for (name, content) in [("config.json", config), ("manifest.json", manifest)] {
        std::fs::write(folder.join(name), content.to_string()).expect("the folder is ours");
    }
    let files = ["manifest.json", "config.json", "layer.tar"];
    run(Command::new("tar").current_dir(&folder).arg("-cf").arg(&archive).args(files));
    std::fs::remove_dir_all(folder).expect("the folder is ours");
    archive
}

/// Gives every machine of the cluster the image.
pub(crate) fn import(cluster: &Machines) {
    run(cluster.orchestrator_command(&["image", "import"]).arg(image(cluster.dir())));
}

/// A claim of the default class, whose volume is made on `node` at once.
pub(crate) fn create_claim(client: &Kubectl, name: &str, node: &str) {
    let selected = json!({"volume.kubernetes.io/selected-node": node});
    let claim = json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": {"name": name, "annotations": selected},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
    });
    client.apply(&claim.to_string());
}

/// A Deployment of one database in the namespace `default`. Its pod has the label `app=NAME`.
pub(crate) struct Postgres {
    client: Kubectl,
    name: String,
}

impl Postgres {
    /// One that exists, for example in a cluster that was restored.
    pub(crate) fn existing(client: &Kubectl, name: &str) -> Self {
        Self { client: client.clone(), name: name.to_owned() }
    }

    /// A new database with `pgbench`'s tables, on a new claim `name` of the default class on `node`.
    /// Only the volume ties the pod to that node.
    pub(crate) fn create(client: &Kubectl, name: &str, node: &str) -> Self {
        create_claim(client, name, node);
        let database = Self::on_claim(client, name, name);
        database.fill();
        database
    }

    /// Starts one on a claim that exists, and waits until it answers. On an empty volume it has no
    /// tables, so [`Self::check`] fails.
    pub(crate) fn on_claim(client: &Kubectl, name: &str, claim: &str) -> Self {
        let labels = json!({"app": name});
        let container = json!({
            "name": "postgres", "image": IMAGE, "command": ["sh", "-ec", SERVE],
            "volumeMounts": [{"name": "data", "mountPath": "/data"}],
        });
        let pod = json!({
            "containers": [container], "terminationGracePeriodSeconds": 10,
            "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": claim}}],
        });
        let deployment = json!({
            "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name},
            "spec": {
                "strategy": {"type": "Recreate"}, "selector": {"matchLabels": labels},
                "template": {"metadata": {"labels": labels}, "spec": pod},
            },
        });
        client.apply(&deployment.to_string());
        let database = Self::existing(client, name);
        database.wait_ready();
        database
    }

    /// Makes `pgbench`'s tables.
    pub(crate) fn fill(&self) {
        self.sh("pgbench --initialize --quiet");
        self.sql("create extension amcheck");
    }

    /// Waits until a pod of it takes connections, and returns that pod.
    pub(crate) fn wait_ready(&self) -> Value {
        let start = Instant::now();
        loop {
            let answer = self.pod().map(|pod| (self.exec(&pod, "pg_isready"), pod));
            match answer {
                Some((output, pod)) if output.status.success() => return pod,
                _ if start.elapsed() < START_PATIENCE => std::thread::sleep(poll_interval(start)),
                _ => {
                    let shown = [format!("logs -l app={}", self.name), "describe pods".into()];
                    let shown = shown.map(|args| text(&self.client.try_kubectl(&args)));
                    panic!("{} never takes connections:\n{}", self.name, shown.join("\n"));
                }
            }
        }
    }

    /// Its newest pod that runs and is not being deleted.
    fn pod(&self) -> Option<Value> {
        let list = format!("get pods -l app={} -o json --request-timeout=5s", self.name);
        let list: Value = serde_json::from_slice(&self.client.try_kubectl(&list).stdout).ok()?;
        let running = list["items"].as_array()?.iter().filter(|pod| {
            pod["status"]["phase"] == "Running" && pod["metadata"]["deletionTimestamp"].is_null()
        });
        running.max_by_key(|pod| pod["metadata"]["creationTimestamp"].as_str()).cloned()
    }

    fn exec(&self, pod: &Value, script: &str) -> Output {
        let name = pod["metadata"]["name"].as_str().expect("a pod has a name");
        let mut command = self.client.kubectl_command(&format!("exec {name} -- sh -ec"));
        command.arg(script).output().expect("kubectl starts")
    }

    /// Runs a script of BusyBox in its container, where the volume is `/data`.
    pub(crate) fn sh(&self, script: &str) -> String {
        let output = self.exec(&eventually("the database has a pod", || self.pod()), script);
        assert!(output.status.success(), "{script}: {}", text(&output));
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    /// The rows of a query, with `|` between columns.
    pub(crate) fn sql(&self, query: &str) -> String {
        self.sh(&format!("psql -At -v ON_ERROR_STOP=1 <<'END'\n{query};\nEND"))
    }

    /// Starts 100 transactions a second, and waits for the first. They end with the container, by
    /// [`Self::stop_load`], or after ten minutes.
    pub(crate) fn start_load(&self) {
        let before = self.transactions();
        // PostgreSQL is process 1, and would take an orphan that fails for a crash of its own.
        let load = "pgbench -n -c 4 -R 100 -T 600 & echo $! >/tmp/load.pid; wait";
        self.sh(&format!("setsid sh -c '{load}' >/tmp/load 2>&1 </dev/null &"));
        self.wait_for_more_than(before);
    }

    /// Ends the load, and returns the number of transactions, which no longer changes.
    pub(crate) fn stop_load(&self) -> u64 {
        self.sh("kill $(cat /tmp/load.pid)");
        let clients = "select count(*) from pg_stat_activity where application_name = 'pgbench'";
        eventually("pgbench has left", || (self.sql(clients) == "0").then_some(()));
        self.transactions()
    }

    /// How many transactions are committed. A copy that begins later must have at least as many.
    pub(crate) fn transactions(&self) -> u64 {
        self.sql("select count(*) from pgbench_history").parse().expect("a count")
    }

    /// Waits until the load has gone on, and returns the new number of transactions.
    pub(crate) fn wait_for_more_than(&self, transactions: u64) -> u64 {
        eventually("the load goes on", || {
            Some(self.transactions()).filter(|now| *now > transactions)
        })
    }

    /// Waits until it answers, asserts that its sums agree and that its index matches the accounts,
    /// and returns the number of transactions. Every page that is read has a checksum.
    pub(crate) fn check(&self) -> u64 {
        self.wait_ready();
        let row = self.sql(SUMS);
        let [accounts, tellers, branches, history, rows, transactions] =
            Vec::from_iter(row.split('|'))[..]
        else {
            panic!("{}: {row}", self.name);
        };
        assert_eq!([tellers, branches, history], [accounts; 3], "the sums of {}", self.name);
        assert_eq!(rows, "100000", "the accounts of {}", self.name);
        self.sql("select bt_index_check('pgbench_accounts_pkey', true)");
        transactions.parse().expect("a count")
    }
}
