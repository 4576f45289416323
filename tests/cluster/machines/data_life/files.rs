//! The bytes of a stamp, in a volume and in a pushed image.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};
use tests::world::run;

use super::lab::Machine;
use super::model::{Claim, EMPTY, Stamp};

const FILE: &str = "data";

/// The stamps from this one on have megabytes that compress badly, so their restore takes a while.
pub(super) const LARGE: Stamp = 900_000;

/// Three stamps in a row have the same size, so that the size alone does not show a change.
fn content(stamp: Stamp) -> String {
    if stamp >= LARGE {
        let noise = |line: u64| (line ^ stamp).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
        return (0..200_000).map(|line| format!("{stamp} {:x}\n", noise(line))).collect();
    }
    (0..100 + stamp / 3 % 5 * 200).map(|line| format!("{stamp:06} {line}\n")).collect()
}

/// Replaces a volume's file in one step, since no backup can pause this writer.
pub(super) fn write(directory: &Path, stamp: Stamp) {
    let disk = directory.ancestors().nth(3).expect("it is in DISK/DATA_DIR/storage");
    fs::write(disk.join(FILE), content(stamp)).expect("the disk is ours");
    fs::rename(disk.join(FILE), directory.join(FILE)).expect("the volume's directory exists");
}

/// The stamp whose bytes a volume holds. Panics if it holds anything else.
pub(super) fn read(directory: &Path) -> Stamp {
    let count = fs::read_dir(directory).expect("the volume's directory exists").count();
    if count == 0 {
        return EMPTY;
    }

    let found = fs::read_to_string(directory.join(FILE)).unwrap_or_default();
    let stamp = found.split(' ').next().and_then(|word| word.parse().ok()).unwrap_or(EMPTY);
    assert!(count == 1 && found == content(stamp), "restore: nobody wrote {directory:?}");
    stamp
}

/// Where the files of a claim are.
#[derive(Clone)]
pub(super) struct Location {
    pub(super) node: String,
    pub(super) directory: PathBuf,
}

/// Asks the first of a cluster's machines. `None` unless the claim is bound and has its directory.
pub(super) fn locate(machines: &[Machine<'_>], claim: Claim) -> Option<Location> {
    let volumes = volumes_of(&machines[0], claim)?;
    let volume = volumes.iter().find(|volume| volume["status"]["phase"] == "Bound")?;

    let node = &volume["metadata"]["annotations"]["local.path.provisioner/selected-node"];
    let machine = machines.iter().find(|machine| *node == machine.node)?;
    let name = Path::new(volume["spec"]["local"]["path"].as_str()?).file_name()?;
    let directory = machine.data_dir().join("storage").join(name);
    directory.exists().then(|| Location { node: machine.node.clone(), directory })
}

/// The PersistentVolumes that name a claim; `None` if the master does not answer.
pub(super) fn volumes_of(master: &Machine<'_>, claim: Claim) -> Option<Vec<Value>> {
    let list: Value = serde_json::from_str(&master.get("/api/v1/persistentvolumes")?).ok()?;
    let volumes = list["items"].as_array()?.iter().filter(|volume| {
        let owner = &volume["spec"]["claimRef"];
        owner["namespace"] == claim.namespace && owner["name"] == claim.name
    });
    Some(volumes.cloned().collect())
}

/// Pushes `app:vSTAMP`, whose only layer has the stamp's file.
pub(super) fn push_image(master: &Machine<'_>, namespace: &str, stamp: Stamp) {
    let dir = tempfile::tempdir().expect("a temporary folder can be made");
    let write = |name: &str, text: String| fs::write(dir.path().join(name), text).expect("ours");
    let shell = |script| run(Command::new("sh").current_dir(dir.path()).args(["-ec", script]));

    write(FILE, content(stamp));
    let sum = shell("tar -cf layer.tar data; sha256sum layer.tar");
    let rootfs = json!({"type": "layers", "diff_ids": [format!("sha256:{}", &sum[..64])]});
    let config = json!({"architecture": "amd64", "os": "linux", "config": {}, "rootfs": rootfs});
    write("config.json", config.to_string());
    let name = format!("app:v{stamp}");
    let manifest = json!([{"Config": "config.json", "RepoTags": [name], "Layers": ["layer.tar"]}]);
    write("manifest.json", manifest.to_string());
    shell("tar -cf image.tar manifest.json config.json layer.tar");

    let dir = dir.path().display();
    master.succeed(&format!("image push {name} -n {namespace} --from {dir}/image.tar"));
}

/// Pulls an image of [`push_image`]; `None` if a part is missing. Panics if it has other bytes.
pub(super) fn pull_image(master: &Machine<'_>, namespace: &str, stamp: Stamp) -> Option<()> {
    let get = |path: String| master.get(&format!("/v2/{namespace}/app/{path}"));
    let manifest: Value = serde_json::from_str(&get(format!("manifests/v{stamp}"))?).ok()?;
    get(format!("blobs/{}", manifest["config"]["digest"].as_str()?))?;
    let layer = get(format!("blobs/{}", manifest["layers"][0]["digest"].as_str()?))?;
    assert!(layer.contains(&content(stamp)), "restore: the image app:v{stamp} has other bytes");
    Some(())
}
