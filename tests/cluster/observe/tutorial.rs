//! The commands of the tutorial, as its page has them, on a machine without kubectl.

use std::fs;
use std::path::Path;

use tests::cluster::Cluster;
use tests::world::text;

use super::operations::path_without_kubectl;

/// The steps that need nothing but the cluster, by the ends of their headings.
const STEPS: [&str; 7] = [
    "Start a cluster",
    "Build and push an image",
    "Run it as a Deployment",
    "Add a Service",
    "Publish it with an Ingress",
    "Add a persistent volume",
    "Clean up",
];

#[test]
fn the_tutorial_needs_no_kubectl() {
    if !tests::root("tutorial::the_tutorial_needs_no_kubectl") {
        return;
    }
    // Cargo runs tests in their crate's folder.
    let top = Path::new("..").canonicalize().expect("it is there");
    let page = fs::read_to_string(top.join("orchestrator/docs/tutorial.md")).expect("it is text");
    let cluster = Cluster::up("tutorial");
    let commands = commands(&page).replace("/tmp/site", "\"$HOME/site\"");
    let script = format!(". tests/cluster/observe/tutorial.sh\n{commands}");
    let mut bash = cluster.world.command("timeout");
    bash.args(["180", "bash", "-exo", "pipefail", "-c", &script]).current_dir(top);
    bash.env("PATH", path_without_kubectl(cluster.dir())).env("HOME", cluster.dir());
    bash.env("KUBECONFIG", cluster.kubeconfig()).env("ORCHESTRATOR_DATA_DIR", cluster.data_dir());
    let output = bash.output().expect("bash starts");
    assert!(output.status.success(), "{}", text(&output));
    let printed = String::from_utf8_lossy(&output.stdout);
    assert_eq!(printed.matches("Hello from my own image").count(), 3, "{printed}");
    assert!(printed.contains("still here") && printed.contains("[pod/site-"), "{printed}");
}

/// The blocks of shell in [`STEPS`], without the one that removes the cluster.
fn commands(page: &str) -> String {
    let mut script = String::new();
    for step in STEPS {
        let is_step = |section: &&str| section.lines().next().is_some_and(|it| it.ends_with(step));
        let section = page.split("\n## ").find(is_step);
        let section = section.unwrap_or_else(|| panic!("the tutorial has no step {step:?}"));
        let blocks = section.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next());
        script.extend(blocks.filter(|it| !it.contains("down --purge")));
    }
    script
}
