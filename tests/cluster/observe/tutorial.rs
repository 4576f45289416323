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
    let path = path_without_kubectl(cluster.dir());
    let run = |script: &str| {
        let mut bash = cluster.world.command("timeout");
        bash.args(["180", "bash", "-exo", "pipefail", "-c", script]).current_dir(&top);
        bash.env("PATH", &path).env("HOME", cluster.dir());
        bash.env("KUBECONFIG", cluster.kubeconfig());
        bash.env("ORCHESTRATOR_DATA_DIR", cluster.data_dir());
        let output = bash.output().expect("bash starts");
        assert!(output.status.success(), "{}", text(&output));
        String::from_utf8_lossy(&output.stdout).into_owned()
    };

    let (steps, purge) = commands.trim_end().rsplit_once('\n').expect("there are many commands");
    let printed = run(&format!(". tests/cluster/observe/tutorial.sh\n{steps}"));
    assert_eq!(printed.matches("Hello from my own image").count(), 3, "{printed}");
    assert!(printed.contains("still here") && printed.contains("[pod/site-"), "{printed}");

    // The last command removes the cluster, with the log that would show a restart.
    assert_eq!(tests::restarts::first(&cluster.data_dir()), None);
    run(purge);
    assert!(!cluster.data_dir().exists(), "`{purge}` has left the data directory");
}

/// The blocks of shell in [`STEPS`].
fn commands(page: &str) -> String {
    let mut script = String::new();
    for step in STEPS {
        let is_step = |section: &&str| section.lines().next().is_some_and(|it| it.ends_with(step));
        let section = page.split("\n## ").find(is_step);
        let section = section.unwrap_or_else(|| panic!("the tutorial has no step {step:?}"));
        let blocks = section.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next());
        script.extend(blocks);
    }
    script
}
