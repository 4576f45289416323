//! Several clusters on one machine: each keeps its pods, its Services and its ranges.

use tests::cluster::Cluster;
use tests::process::eventually;
use tests::world::text;

pub(crate) const OTHER_PORTS: &[&str] =
    &["--api-port", "7443", "--kubelet-port", "10350", "--store-listen", "https://127.0.0.1:3379"];

#[test]
fn two_clusters_live_side_by_side() {
    if !tests::root("neighbours::two_clusters_live_side_by_side") {
        return;
    }
    let first = Cluster::up("two");
    let web = serve(&first);
    let mut second = first.up_beside(OTHER_PORTS);
    let other = serve(&second);
    assert_ne!(web, other);
    assert!(first.http(&web).is_ok(), "the first one's Service answers beside the second cluster");

    let pod = first.items("pods -l app=web").remove(0);
    let uid = pod["metadata"]["uid"].as_str().expect("pods have uids");
    let name = pod["metadata"]["name"].as_str().expect("pods have names");

    // One port of the machine, wanted by both: who has it keeps it, and the other is told.
    let wish = "create service nodeport door --tcp=80:8080 --node-port=30080";
    for cluster in [&first, &second] {
        cluster.kubectl(wish);
        cluster.kubectl("set selector service door app=web");
        if std::ptr::eq(cluster, &first) {
            eventually("the port is open", || cluster.http("http://127.0.0.1:30080/").ok());
        }
    }
    second.eventually_items("events", "the second cluster is told", |events| {
        events.iter().any(|event| event["reason"] == "NodePortInUse")
    });
    let said = first.http("http://127.0.0.1:30080/").expect("the port is still open");
    assert!(said.contains(name), "{said}");

    let before = first.pids_of(uid);
    second.purge();
    assert_eq!(first.pids_of(uid), before, "the first one's pod runs on");
    assert!(first.http(&web).is_ok(), "its Service answers after the second cluster went down");
    assert!(second.http(&other).is_err(), "nothing of the second is left");
}

#[test]
fn a_range_in_use_is_refused_with_the_name_of_its_cluster() {
    if !tests::root("neighbours::a_range_in_use_is_refused_with_the_name_of_its_cluster") {
        return;
    }
    let first = Cluster::up("range");
    let world = || {
        let output = first.world.command("ip").args(["route"]).output().expect("ip starts");
        // The kernel marks a bridge without ports only after a delay.
        text(&output).replace(" linkdown", "")
    };
    let before = world();
    for (flag, range) in [("--cluster-cidr", "10.244.0.0/16"), ("--service-cidr", "10.96.0.0/16")] {
        let dir = tempfile::tempdir().expect("a temporary folder can be made");
        let mut command = first.world.command(tests::tools::ours("orchestrator"));
        command.env("HOME", dir.path()).arg("up").args(OTHER_PORTS).args([flag, range]);
        let output = command.arg("--data-dir").arg(dir.path().join("data")).output();
        let output = text(&output.expect("the binary starts"));
        let owner = format!("of the cluster in {}", first.data_dir().display());
        assert!(output.contains(&owner) && output.contains(flag), "{output}");
    }
    assert_eq!(world(), before, "nothing was touched");
}

/// Starts one pod behind a Service; returns the Service's address once it answers.
fn serve(cluster: &Cluster) -> String {
    cluster.kubectl("create deployment web --image=testbox:v1");
    cluster.kubectl("expose deployment web --port=80 --target-port=8080");
    cluster.kubectl("rollout status deployment/web --timeout=60s");
    let service = cluster.json("service web");
    let url = format!("http://{}/", service["spec"]["clusterIP"].as_str().expect("it has one"));
    eventually("the Service answers", || cluster.http(&url).ok());
    url
}
