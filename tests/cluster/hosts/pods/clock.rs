//! Jumps of the wall clock. libfaketime moves the clock of `up` alone, as a file says.

use nix::sys::signal::Signal;

use super::*;
use tests::tools::libfaketime;

const TEST: &str = "timers_follow_the_clock_forwards_and_backwards";

/// Method: the clock stays within the life of the certificates, which `kubectl` checks by the real
/// time. They are made under the earliest clock of the test.
#[test]
fn timers_follow_the_clock_forwards_and_backwards() {
    if !tests::root(TEST) {
        return;
    }
    let Some(library) = libfaketime() else { return tests::skip(TEST, "needs libfaketime") };
    let mut cluster = Cluster::up("pods-clock");
    let mut pod = manifest(cluster.dir(), "web", "sleep 600");
    pod["spec"]["initContainers"] = json!([{"name": "i", "image": "testbox:v1", "args": ["id"]}]);
    cluster.apply(&pod.to_string());
    ready(&cluster, "web", 0);
    cluster.process.signal(Signal::SIGINT);
    assert!(cluster.process.wait().success());

    // A boot with the clock behind: every recorded time lies in the future.
    let clock = cluster.dir().join("clock");
    let set_clock = |offset: &str| {
        let fresh = clock.with_extension("new");
        std::fs::write(&fresh, offset).and_then(|()| std::fs::rename(fresh, &clock)).expect("ours");
    };
    set_clock("-30d");
    std::fs::remove_dir_all(cluster.data_dir().join("pki")).expect("is there");
    let preload = format!("LD_PRELOAD={}", library.display());
    let mut command = wrapped_up(&cluster, &["env", &preload]);
    command.env("FAKETIME_TIMESTAMP_FILE", &clock).env("FAKETIME_CACHE_DURATION", "1");
    cluster.up_again_by(command.env("DONT_FAKE_MONOTONIC", "1"));
    let pod = ready(&cluster, "web", 1);
    assert_eq!(pod["status"]["initContainerStatuses"][0]["restartCount"], 1);

    cluster.kubectl("create cronjob daily --image=testbox:v1 --schedule=@daily -- testbox id");
    let read = "exec web -- testbox cat /var/run/secrets/kubernetes.io/serviceaccount/token";
    let token = || Some(cluster.try_kubectl(read).stdout).filter(|token| !token.is_empty());
    let jump = |offset: &str| {
        let before = eventually("the pod has a token", token);
        set_clock(offset);
        eventually("the token is renewed", || token().filter(|new| *new != before));
    };
    let last_run = || cluster.json("cronjob daily")["status"]["lastScheduleTime"].to_string();
    jump("-10d");
    let ahead = eventually("the CronJob runs", || Some(last_run()).filter(|at| at != "null"));
    jump("-20d");
    // The controller may notice a jump later than the kubelet, so days pass until it has.
    let runs_again = (11..20).rev().any(|days| {
        jump(&format!("-{days}d"));
        last_run() < ahead
    });
    assert!(runs_again, "the CronJob waits for {ahead}");
}
