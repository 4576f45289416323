//! A data directory of an earlier release opens whole, volumes and images included.
//!
//! `e2e/upgrade/6e1cc1b.tar.gz` is what commit 6e1cc1b left in `/var/tmp/shop/data` after Ctrl-C,
//! without its log and the program of the built-in image. It is never regenerated. Its namespace `shop` holds:
//!
//! - the StatefulSet `db`, whose pod has appended one line to a file on its claim `data-db-0`;
//! - the Secret `key`, which that pod mounts;
//! - the Widget `blue`, a custom resource.
//!
//! The pod's image was pulled from a registry at 127.0.0.1:5000. Its upper layer deletes `/gone`
//! of the lower one. It has no program, to be small: the pod mounts this machine's BusyBox.

use std::path::Path;
use std::process::Command;

use tests::cluster::Cluster;
use tests::process::eventually;
use tests::world::{run, text};

fn unpack(dir: &Path) {
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("cluster/e2e/upgrade/6e1cc1b.tar.gz");
    let mut tar = Command::new("tar");
    run(tar.args(["--xattrs", "--xattrs-include=*", "-xzf"]).arg(archive).current_dir(dir));
}

#[test]
fn data_of_6e1cc1b_opens_whole() {
    if !tests::root("packages::data_of_6e1cc1b_opens_whole") {
        return;
    }
    let mut cluster = Cluster::up_on("6e1cc1b", unpack);
    assert_eq!(cluster.json("-n shop widget blue")["spec"]["size"], 3);
    let claim = cluster.json("-n shop pvc data-db-0");
    assert_eq!(claim["status"]["phase"], "Bound");

    // Each start of the pod appends a line.
    let wait_for_start = |count: usize| {
        let wanted = format!("from the registry\ns3cret\n{}", "started\n".repeat(count));
        let cat = "-n shop exec db-0 -- /busybox cat /motto /key/password /data/starts";
        eventually(&format!("the pod has its files at start {count}"), || {
            (cluster.try_kubectl(cat).stdout == wanted.as_bytes()).then_some(())
        });
    };
    wait_for_start(2);
    let gone = text(&cluster.try_kubectl("-n shop exec db-0 -- /busybox cat /gone"));
    assert!(gone.contains("No such file"), "{gone}");
    cluster.kubectl("-n shop delete pod db-0");
    wait_for_start(3);
    assert_eq!(cluster.json("-n shop pvc data-db-0")["spec"], claim["spec"]);

    cluster.kubectl("delete namespace shop --timeout=60s");
    cluster.eventually_items("pv", "the volume is deleted", <[_]>::is_empty);
    cluster.purge();
}
