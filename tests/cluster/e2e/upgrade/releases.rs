//! A master and a joined node go on with what a release stored.
//!
//! [`record`] writes `release-VERSION.tar.gz` with the binary of that release. It has both data
//! directories after a power cut, the folder of the backups, and the time.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use jiff::Timestamp;
use serde_json::{Value, json};
use tests::machines::Machine;
use tests::past::Past;
use tests::pod::Pod;
use tests::process::eventually;
use tests::tools;
use tests::world::run;

/// The file with the time of the power cut, in seconds since 1970.
const MOMENT: &str = "moment";
/// The file in each volume that tells which one it is.
const MOTTO: &str = "motto";
const SNAPSHOT_GROUP: &str = "snapshot.storage.k8s.io";

#[test]
fn data_of_0_3_0_opens_whole() {
    opens_whole("0.3.0");
}

#[test]
fn data_of_0_4_0_opens_whole() {
    opens_whole("0.4.0");
}

fn opens_whole(version: &str) {
    let Some(mut site) = Site::new(version, tools::ours("orchestrator")) else { return };
    let power_cut = site.unpack(version);
    site.start(&site.master, "up");
    site.start(&site.node, "up");

    assert_eq!(site.ask("get secret key -o jsonpath={.data.password}").trim(), "czNjcmV0");
    assert_eq!(site.ask("exec db -- testbox cat /data/motto").trim(), "live");
    assert!(site.ask("logs gone").contains("of gone serves"));

    let snapshot = json!({"apiGroup": SNAPSHOT_GROUP, "kind": "VolumeSnapshot", "name": "first"});
    site.create_claim("from-snapshot", snapshot);
    site.wait_for_motto("from-snapshot", "snapshot");

    let uid = site.uid_in_trash();
    let deleted = json!({"apiGroup": "orchestrator.local", "kind": "DeletedClaim", "name": uid});
    site.create_claim("from-trash", deleted);
    site.wait_for_motto("from-trash", "deleted");

    // No flag has named the backups' folder this time. The start has added a version.
    site.ask(&format!("volume restore db --at {power_cut} --into from-backup --to n1 --no-wait"));
    site.wait_for_motto("from-backup", "backup");
    site.ask("volume backup db");

    // It builds on the files of the recorded rotation.
    site.ask("certificate rotate-admin --grace-period=0");
    site.ask("exec db -- testbox id");
}

#[test]
#[ignore = "writes the golden archive of the `orchestrator` that RECORD_BINARY names"]
fn record() {
    let program = PathBuf::from(env::var_os("RECORD_BINARY").expect("RECORD_BINARY is set"));
    let version = run(Command::new(&program).arg("--version"));
    let version = version.split_whitespace().nth(1).expect("it names the release");
    let Some(site) = Site::new("record", program) else { return };

    // The Gateway API's CRDs and a continuous backup would be most of the archive.
    let flags = "--no-gateway-definitions --etcd-snapshot-dir=/var/backups/shop";
    site.start(&site.master, &format!("up --secrets-encryption {flags}"));
    let token = site.ask("token create");
    site.start(&site.node, &format!("up --join={} --token={}", site.master.url(), token.trim()));
    site.ask("certificate rotate-ca --grace-period=0");
    site.ask("create secret generic key --from-literal=password=s3cret");

    record_pods(&site);
    record_copies(&site);
    site.pack(version);
}

/// Leaves the pod `db` on its claim, and the log of the deleted pod `gone`.
fn record_pods(site: &Site) {
    site.create_claim("db", Value::Null);
    site.write_motto("db", "backup");
    let mut pod = Pod::manifest("db", &site.node);
    pod["spec"]["volumes"] = json!([{"name": "db", "persistentVolumeClaim": {"claimName": "db"}}]);
    pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "db", "mountPath": "/data"}]);
    site.create(&pod);

    let mut pod = Pod::manifest("gone", &site.node);
    pod["spec"]["terminationGracePeriodSeconds"] = json!(5);
    site.create(&pod);
    site.ask("wait --for=condition=Ready pod/db pod/gone");
    site.ask("delete pod gone");
    eventually("the log is kept", || site.ask("logs gone").contains("serves").then_some(()));
}

/// Leaves a backup and a VolumeSnapshot of `db`, and a claim in the trash. Each has its own motto.
fn record_copies(site: &Site) {
    site.ask("volume backup db");

    site.write_motto("db", "snapshot");
    site.create(&json!({
        "apiVersion": format!("{SNAPSHOT_GROUP}/v1"), "kind": "VolumeSnapshot",
        "metadata": {"name": "first"}, "spec": {"source": {"persistentVolumeClaimName": "db"}},
    }));
    site.ask("wait volumesnapshot/first --for=jsonpath={.status.readyToUse}=true");
    site.write_motto("db", "live");

    site.create_claim("old", Value::Null);
    site.write_motto("old", "deleted");
    site.ask("delete pvc old");
    site.uid_in_trash();
}

fn archive(version: &str) -> PathBuf {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("cluster/e2e/upgrade");
    folder.join(format!("release-{version}.tar.gz"))
}

/// The machines of an archive.
struct Site {
    master: Machine,
    node: Machine,
    past: Past,
}

impl Site {
    /// None if the test is skipped.
    fn new(name: &str, program: PathBuf) -> Option<Self> {
        let past = Past::new(&format!("release-{name}"), program)?;
        let [master, node] = ["m1", "n1"].map(|name| past.host.add(name));

        let backups = past.dir().join("m1/backups");
        fs::create_dir(&backups).expect("the folder is ours");
        run(master.command("mount").arg("--bind").arg(backups).arg("/var/backups"));
        Some(Self { master, node, past })
    }

    fn pack(&self, version: &str) {
        for machine in [&self.node, &self.master] {
            machine.terminate();
            machine.power_off();
        }
        let now = Timestamp::now().as_second();
        fs::write(self.past.dir().join(MOMENT), now.to_string()).expect("the folder is ours");

        // A segment of the store's log is mostly zeros.
        let script = format!(
            "find m1/data/store -name '*.wal' -exec fallocate --dig-holes {{}} ';'
             tar --sparse -czf \"$0\" --exclude=images --exclude=reserve --exclude='spare-*' \
                 --exclude='orchestrator.log*' m1/data m1/backups n1/data {MOMENT}"
        );
        run(Command::new("sh")
            .current_dir(self.past.dir())
            .args(["-ec", &script])
            .arg(archive(version)));
    }

    /// Returns the time of the power cut.
    fn unpack(&mut self, version: &str) -> Timestamp {
        run(Command::new("tar").current_dir(self.past.dir()).arg("-xzf").arg(archive(version)));
        let moment = fs::read_to_string(self.past.dir().join(MOMENT)).expect("the archive has it");
        let power_cut: i64 = moment.parse().expect("a number");
        self.past.set_clock(power_cut + 60);
        self.past.rename_cgroup(&self.master);
        self.past.rename_cgroup(&self.node);
        Timestamp::from_second(power_cut).expect("it is a time")
    }

    fn start(&self, machine: &Machine, args: &str) {
        machine.spawn(&mut self.past.command(machine, args));
        machine.wait_ready();
    }

    fn ask(&self, args: &str) -> String {
        self.past.ask(&self.master, args)
    }

    fn create(&self, object: &Value) {
        let file = self.past.host.dir().join("object.json");
        fs::write(&file, object.to_string()).expect("the folder is ours");
        self.ask(&format!("create -f {}", file.display()));
    }

    /// The claim has its node from the start, as if its pod had been scheduled.
    fn create_claim(&self, name: &str, source: Value) {
        let mut claim = json!({
            "apiVersion": "v1", "kind": "PersistentVolumeClaim",
            "metadata": {"name": name, "annotations": {"volume.kubernetes.io/selected-node": "n1"}},
            "spec": {
                "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}},
            },
        });
        if !source.is_null() {
            claim["spec"]["dataSourceRef"] = source;
        }
        self.create(&claim);
    }

    /// The directory of a claim, once it has a volume.
    fn volume(&self, claim: &str) -> Option<PathBuf> {
        let list: Value = self.ask("get persistentvolumes -o json").parse().expect("JSON");
        let mut volumes = list["items"].as_array()?.iter().map(|volume| &volume["spec"]);
        let volume = volumes.find(|spec| spec["claimRef"]["name"] == claim)?;
        let name = Path::new(volume["local"]["path"].as_str()?).file_name()?;
        Some(self.node.data_dir().join("storage").join(name))
    }

    fn write_motto(&self, claim: &str, motto: &str) {
        self.ask(&format!("wait pvc/{claim} --for=jsonpath={{.status.phase}}=Bound"));
        let volume = self.volume(claim).expect("it is bound");
        fs::write(volume.join(MOTTO), motto).expect("the folder is ours");
    }

    fn wait_for_motto(&self, claim: &str, motto: &str) {
        eventually(&format!("{claim} holds {motto:?}"), || {
            let found = fs::read_to_string(self.volume(claim)?.join(MOTTO)).ok()?;
            (found == motto).then_some(())
        });
    }

    fn uid_in_trash(&self) -> String {
        let path = "/orchestrator/v1/bin/namespaces/default/persistentvolumeclaims";
        eventually("the trash has a claim", || {
            let trash: Value = self.ask(&format!("get --raw {path}")).parse().expect("JSON");
            trash["items"][0]["claim"]["uid"].as_str().map(str::to_owned)
        })
    }
}
