//! Damaged files in the data directories of a master and of a joined node.
//!
//! The files are found by walking the directory. So a new kind of file fails this test until a start
//! can do without it, or it is synced and listed in [`IRREPLACEABLE`]. Those files are cut in turn.
//! The others are cut together, which takes a few starts instead of hundreds, and in turn only with
//! `tests/run --all`.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};
use tests::machines::{Machine, Machines};
use tests::world::run;

/// Parts of the paths of the files for which a start may be refused.
const IRREPLACEABLE: [&str; 11] = [
    "/store/",
    "ca.key",
    "ca.crt",
    "/sa.key",
    "/machine.key",
    "/encryption-config.json",
    "/format",
    "/cluster.json",
    "/member.json",
    "/membership.json",
    "/images/index.json",
];
/// The content of images, which is synced before it is trusted across a boot.
const IMAGES: [&str; 2] = ["/images/layers/", "/images/blobs/"];
/// It is rebuilt from a certificate, which is rebuilt from it.
const NODE_NAME: &str = "node-name";

#[test]
fn a_start_rebuilds_a_damaged_file_or_names_it() {
    if !tests::root("files::a_start_rebuilds_a_damaged_file_or_names_it") {
        return;
    }
    let cluster = Machines::up("files", 1, 0, &["--secrets-encryption"]);
    let node = cluster.join("worker", &[], &[]);
    for machine in [&node, &cluster.masters[0]] {
        let first = run_pod(&cluster, machine, "first");
        let before = ready(&cluster, &first, 0);
        machine.terminate();
        for percent in [50, 0] {
            cut_every_file(machine, percent, usize::MAX);
        }

        // The pod has run all the while, and keeps its address for itself.
        fs::write(machine.data_dir().join("kubelet/addresses.json"), "").expect("is ours");
        machine.start(&[]);
        let second = run_pod(&cluster, machine, "second");
        assert_ne!(ready(&cluster, &second, 0)["podIP"], before["podIP"]);
        assert_eq!(ready(&cluster, &first, 0)["podIP"], before["podIP"]);

        // Worse than any power cut: all files that can be rebuilt are empty at once.
        machine.power_off();
        for file in files(&machine.data_dir()) {
            let is_kept = is_among(&file, &IMAGES) || file.ends_with(NODE_NAME);
            if !is_kept && !is_among(&file, &IRREPLACEABLE) {
                fs::write(file, "").expect("is ours");
            }
        }
        machine.start(&[]);
        assert_ne!(ready(&cluster, &first, 1)["podIP"], ready(&cluster, &second, 1)["podIP"]);
        assert_eq!(cluster.items("nodes").len(), 2, "no machine has changed its name");
        machine.terminate();
    }
}

#[test]
#[ignore = "suite damaged-files"]
fn each_file_in_turn_is_emptied() {
    if tests::root("files::each_file_in_turn_is_emptied") {
        cut_in_turn("emptied", 0);
    }
}

#[test]
#[ignore = "suite damaged-files"]
fn each_file_in_turn_is_truncated() {
    if tests::root("files::each_file_in_turn_is_truncated") {
        cut_in_turn("truncated", 50);
    }
}

fn cut_in_turn(name: &str, percent: u64) {
    let cluster = Machines::up(name, 1, 0, &["--secrets-encryption"]);
    let node = cluster.join("worker", &[], &[]);
    for machine in [&node, &cluster.masters[0]] {
        ready(&cluster, &run_pod(&cluster, machine, "first"), 0);
        machine.terminate();
        cut_every_file(machine, percent, 1);
        machine.start(&[]);
        ready(&cluster, &run_pod(&cluster, machine, "second"), 0);
        machine.terminate();
    }
}

/// Of the files that can be rebuilt, `at_once` are cut for one start.
fn cut_every_file(machine: &Machine, percent: u64, at_once: usize) {
    let store = machine.data_dir().join("store");
    let copy = machine.data_dir().with_file_name("whole-store");
    let (of_store, others): (Vec<_>, Vec<_>) =
        files(&machine.data_dir()).into_iter().partition(|file| file.starts_with(&store));
    // The store's files only make sense together, and a start changes several.
    for file in of_store {
        run(Command::new("cp").args(["-a", "--sparse=always"]).args([&store, &copy]));
        if let Err(said) = start_with_cut(machine, &[file], percent) {
            assert!(said.contains(&*store.to_string_lossy()), "{said}");
        }
        fs::remove_dir_all(&store).and_then(|()| fs::rename(&copy, &store)).expect("is ours");
    }
    let (irreplaceable, rebuilt): (Vec<_>, Vec<_>) =
        others.into_iter().partition(|file| is_among(file, &IRREPLACEABLE));
    for file in irreplaceable {
        let name = file.display().to_string();
        if let Err(said) = start_with_cut(machine, &[file], percent) {
            assert!(said.contains(&name), "{name} is not named: {said}");
        }
    }
    let (name, rest): (Vec<_>, Vec<_>) =
        rebuilt.into_iter().partition(|it| it.ends_with(NODE_NAME));
    for group in rest.chunks(at_once).chain([name.as_slice()]) {
        assert_eq!(start_with_cut(machine, group, percent), Ok(()), "{group:?}");
    }
}

/// Starts and stops the machine with only the beginning of these files. Then puts back those that it
/// has not rebuilt.
fn start_with_cut(machine: &Machine, files: &[PathBuf], percent: u64) -> Result<(), String> {
    let mut cuts = Vec::new();
    for (nth, file) in files.iter().enumerate() {
        // An earlier start may have removed it.
        let Ok(whole) = File::open(file) else { continue };
        let length = whole.metadata().expect("is open").len() * percent / 100;
        let mut cut = Vec::new();
        whole.take(length.min(64 << 10)).read_to_end(&mut cut).expect("is ours");
        let aside = machine.data_dir().with_file_name(format!("whole-{nth}"));
        fs::rename(file, &aside).and_then(|()| fs::write(file, &cut)).expect("is ours");
        cuts.push((file, cut, aside));
    }
    let outcome = machine.try_start().map(|()| machine.terminate());
    for (file, cut, aside) in cuts {
        let is_as_long = fs::metadata(file).is_ok_and(|now| now.len() == cut.len() as u64);
        if is_as_long && fs::read(file).is_ok_and(|now| now == cut) {
            fs::rename(aside, file).expect("is ours");
        }
    }
    outcome
}

fn is_among(file: &Path, parts: &[&str]) -> bool {
    parts.iter().any(|part| file.to_string_lossy().contains(part))
}

fn files(folder: &Path) -> BTreeSet<PathBuf> {
    let mut found = BTreeSet::new();
    for entry in fs::read_dir(folder).expect("is ours").flatten() {
        let kind = entry.file_type().expect("is there");
        // The machines share their images by a link.
        if kind.is_dir() || entry.file_name() == "images" {
            found.extend(files(&entry.path()));
        } else if kind.is_file() {
            found.insert(entry.path());
        }
    }
    found
}

/// Creates a pod on the machine, and returns its name.
fn run_pod(cluster: &Machines, machine: &Machine, name: &str) -> String {
    let name = format!("{name}-on-{}", machine.name());
    let container = json!({
        "name": "c", "image": "testbox:v1", "args": ["cat", "/map/text", "then", "sleep", "999"],
        "volumeMounts": [{"name": "map", "mountPath": "/map"}],
    });
    let map = json!({"name": "kube-root-ca.crt", "items": [{"key": "ca.crt", "path": "text"}]});
    let spec = json!({
        "nodeName": machine.name(), "containers": [container],
        "volumes": [{"name": "map", "configMap": map}],
    });
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec});
    cluster.apply(&pod.to_string());
    name
}

/// The status of the pod, once it is ready after so many restarts.
fn ready(cluster: &Machines, name: &str, restarts: u32) -> Value {
    let mut pod = cluster.eventually_json(&format!("pod {name}"), "it is ready", |pod| {
        let container = &pod["status"]["containerStatuses"][0];
        container["ready"] == true && container["restartCount"] == restarts
    });
    pod["status"].take()
}
