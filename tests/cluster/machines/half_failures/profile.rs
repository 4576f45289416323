//! The profile `hardened` is given to one master, and holds on machines that have no flag.

use tests::machines::{Machine, Machines};
use tests::process::eventually;
use tests::world::{assert_error, text};

const LABEL: &str = "orchestrator.local/seccomp-default";

#[test]
#[ignore = "suite half-failures"]
fn the_profile_of_one_master_holds_on_every_machine() {
    if !tests::root("half_failures::profile::the_profile_of_one_master_holds_on_every_machine") {
        return;
    }
    let cluster = Machines::up("profile", 1, 1, &[]);
    let first = &cluster.masters[0];
    let second = cluster.join("master-2", &["--master"], &[]);
    second.terminate();
    second.start(&["--profile=hardened"]);
    first.wait_for("the cluster now has --profile hardened");
    first.wait_for("is ready again");
    let third = cluster.join("master-3", &["--master"], &[]);
    let _late = cluster.join("node-2", &[], &[]);
    let _exception = cluster.join("node-3", &[], &["--seccomp-default=false"]);

    let without = format!("nodes -l !{LABEL}");
    cluster.eventually_items(
        &without,
        "one node is without default seccomp",
        |nodes| matches!(nodes, [node] if node["metadata"]["name"] == "node-3"),
    );
    let assert_hardened = |master: &Machine| {
        let run = "run root --image=testbox:v1 --privileged --dry-run=server";
        assert_error(&cluster.via(master).try_kubectl(run), "violates PodSecurity");
        assert!(master.data_dir().join("audit.log").exists(), "{}", master.name());
        eventually("status shows the profile, and the exception", || {
            let status = text(&master.orchestrator(&["status"]));
            let parts = ["profile hardened", "Secrets are encrypted", "default seccomp: node-3."];
            parts.iter().all(|part| status.contains(part)).then_some(())
        });
    };
    [first, &second, &third].into_iter().for_each(assert_hardened);

    second.terminate();
    second.start(&[]);
    assert_hardened(&second);
    [first, &second, &third].iter().for_each(|master| master.kill());
}
