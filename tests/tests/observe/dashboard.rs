//! The dashboard in Chromium. The steps are in `tests/dashboard`; this file gives them a cluster.

use std::path::Path;

use tests::cluster::Cluster;
use tests::machines::Machines;
use tests::tools;
use tests::world::{World, text};

#[test]
fn every_page_works_in_a_browser() {
    if can_run("dashboard::every_page_works_in_a_browser") {
        let cluster = Cluster::up("dashboard");
        browse(&cluster.world, cluster.dir(), "all.js");
    }
}

#[test]
fn pages_drain_a_node_and_outlive_a_master() {
    if can_run("dashboard::pages_drain_a_node_and_outlive_a_master") {
        let cluster = Machines::up("dashboard-ha", 3, 0, &[]);
        browse(&cluster.world, cluster.dir(), "masters.js");
    }
}

fn can_run(test: &str) -> bool {
    let installed = tools::theirs("dashboard").is_some() && Path::new("/usr/bin/chromium").exists();
    if !installed {
        tests::skip(test, "needs chromium, and npm for tests/tools/fetch");
    }
    installed && tests::root(test)
}

/// Runs a file of browser tests against the cluster whose kubeconfig and data are in `dir`.
fn browse(world: &World, dir: &Path, file: &str) {
    let output = world
        .command("node")
        .arg("--test-reporter=spec")
        .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("dashboard").join(file))
        .env("NODE_PATH", tools::required("dashboard").join("node_modules"))
        .env("HOME", dir)
        .env("KUBECTL", tools::required("kubectl"))
        .env("KUBECONFIG", dir.join("kubeconfig"))
        .env("ORCHESTRATOR", tools::ours("orchestrator"))
        .env("ORCHESTRATOR_DATA_DIR", dir.join("data"))
        .output()
        .expect("node starts");
    assert!(output.status.success(), "{}", text(&output));
    eprintln!("{}", text(&output));
}
