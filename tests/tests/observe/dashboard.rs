//! The dashboard in Chromium. The steps are in `tests/dashboard`; this file gives them a cluster.

use std::path::Path;
use std::sync::Arc;

use tests::cluster::Cluster;
use tests::machines::Machines;
use tests::tools;
use tests::world::{World, run, text};

#[test]
fn every_page_works_in_a_browser() {
    if can_run("dashboard::every_page_works_in_a_browser") {
        let cluster = Cluster::start(quiet_world("dashboard"), &[], |_| ());
        browse(&cluster.world, cluster.dir(), "all.js");
    }
}

#[test]
fn pages_drain_a_node_and_outlive_a_master() {
    if can_run("dashboard::pages_drain_a_node_and_outlive_a_master") {
        let cluster = Machines::up_in(quiet_world("dashboard-ha"), 3, 0, &[]);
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

/// A machine whose new links get no IPv6 address. Chromium drops its requests when an address appears.
fn quiet_world(test: &str) -> Arc<World> {
    let world = World::new(test);
    let script = "cd /proc/sys/net/ipv6/conf/default || exit 0; echo 1 >addr_gen_mode";
    run(world.command("sh").args(["-c", script]));
    Arc::new(world)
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
