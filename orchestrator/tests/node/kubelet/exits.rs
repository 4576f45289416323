//! A container that has exited is not published as running or ready.

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use registry::{Event, Subresource, Watch, WatchOptions};
use shim::Shim;

use super::*;

impl Node {
    async fn watch_pods(&self) -> Watch {
        let since = self.registry.newest_revision().await.ok();
        let options = WatchOptions { since, ..WatchOptions::default() };
        self.registry.watch(&POD, Some("default"), options).await.expect("can be watched")
    }
}

/// Every version of a pod that was published, up to the first that is `last`.
async fn versions(watch: &mut Watch, last: impl Fn(&Object) -> bool) -> Vec<Object> {
    let mut versions = Vec::new();
    while !versions.last().is_some_and(&last) {
        let event =
            tokio::time::timeout(WAIT_TIMEOUT, watch.recv()).await.expect("the pod goes on");
        if let Event::Modified(pod) = event.expect("the watch lasts").expect("the store works") {
            versions.push(pod);
        }
    }
    versions
}

fn is_ready(pod: &Object) -> bool {
    pod.condition("Ready").is_some_and(|one| one["status"] == "True")
}

/// Method: a `postStart` hook that never ends keeps the container from being ready while it runs, so
/// any Ready is false.
#[test]
fn an_interactive_container_that_exits_at_once_is_never_ready() {
    in_private_network(|| async {
        let node = Node::start("exit-stdin").await;
        let mut watch = node.watch_pods().await;
        let mut interactive = testbox("c", &["exit", "1"]);
        interactive["stdin"] = true.into();
        interactive["lifecycle"] = json!({"postStart": {"sleep": {"seconds": 600}}});
        let spec = json!({"terminationGracePeriodSeconds": 600, "containers": [interactive]});
        for name in ["a", "b", "c", "d"] {
            node.create(name, spec.clone()).await;
            let backs_off = |pod: &Object| {
                pod.name() == name && container(pod, "/state/waiting/reason") == "CrashLoopBackOff"
            };
            for pod in versions(&mut watch, backs_off).await {
                assert!(!is_ready(&pod), "{:#}", pod.as_value());
            }
        }
        node.end().await;
    });
}

/// Method: the shim is stopped, so that it cannot report the exit. Then a readiness gate opens, for
/// which the kubelet writes the status anew.
#[test]
fn an_exit_counts_before_the_shim_reports_it() {
    in_private_network(|| async {
        let node = Node::start("exit-unreported").await;
        let gates = json!([{"conditionType": "example.com/gate"}]);
        let sleeper = testbox("c", &["sleep", "600"]);
        let mut spec = json!({"readinessGates": gates, "containers": [sleeper]});
        spec["terminationGracePeriodSeconds"] = 1.into();
        node.create("p", spec).await;
        let pod = node.running("p").await;
        let state = Shim::at(node.dir.path().join("pods").join(pod.uid())).state().await;
        let (shim, pid) = (Pid::from_raw(state.expect("answers").pid), pid_of(&node, &pod));
        signal(shim, Signal::SIGSTOP, "T").await;
        let found = ::kubelet::RunningPods::find(node.dir.path()).await;
        assert_eq!(found.count(), 1, "a stop must not take a silent shim for a stopped pod");
        signal(Pid::from_raw(pid), Signal::SIGKILL, "Z").await;

        let open = |pod: &mut Object| {
            pod.set_condition(json!({"type": "example.com/gate", "status": "True"}));
            Ok(())
        };
        node.registry
            .modify(&actor(), &POD, &pod.key(), Subresource::Status, open)
            .await
            .expect("opens");
        let rewritten = |pod: &Object| {
            pod.condition("Ready").is_some_and(|one| one["reason"] != "ReadinessGatesNotReady")
        };
        let pod = node.wait("p", "rewritten", rewritten).await;
        assert!(!is_ready(&pod) && container(&pod, "/ready") == false, "{:#}", pod.as_value());
        kill(shim, Signal::SIGCONT).expect("it is there");
        node.wait("p", "ready again", is_ready).await;

        // The kubelet resumes a stopped shim, so the pod goes before a request to it would time out.
        signal(shim, Signal::SIGSTOP, "T").await;
        node.delete("p").await;
        node.gone("p").await;
        node.end().await;
    });
}

/// Sends a signal, and waits until the process is in that state of proc_pid_stat(5).
async fn signal(pid: Pid, signal: Signal, state: &str) {
    kill(pid, signal).expect("it is there");
    let stat = || std::fs::read_to_string(format!("/proc/{pid}/stat")).expect("is not reaped");
    let begun = Instant::now();
    while !stat().contains(&format!(") {state} ")) {
        assert!(begun.elapsed() < WAIT_TIMEOUT, "{}", stat());
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[test]
fn an_exit_is_published_before_the_restart() {
    in_private_network(|| async {
        let node = Node::start("exit-restart").await;
        node.create("p", json!({"containers": [testbox("c", &["sleep", "600"])]})).await;
        let pod = node.wait("p", "ready", is_ready).await;
        let mut watch = node.watch_pods().await;
        kill(Pid::from_raw(pid_of(&node, &pod)), Signal::SIGKILL).expect("it runs");
        let all = versions(&mut watch, |pod| *container(pod, "/restartCount") == 1).await;
        let down =
            |pod: &Object| !is_ready(pod) && *container(pod, "/state/terminated/exitCode") == 137;
        assert!(all.iter().any(down), "the pod was ready throughout");
        node.end().await;
    });
}

#[test]
fn a_pod_stays_ready_while_its_image_is_replaced() {
    in_private_network(|| async {
        let node = Node::start("exit-image").await;
        let containers = [testbox("c", &["sleep", "600"])];
        node.create("p", json!({"terminationGracePeriodSeconds": 1, "containers": containers}))
            .await;
        let pod = node.wait("p", "ready", is_ready).await;
        let mut watch = node.watch_pods().await;
        let change = |pod: &mut Object| {
            pod.set("/spec/containers/0/image", "testbox:v2");
            Ok(())
        };
        node.registry
            .modify(&actor(), &POD, &pod.key(), Subresource::Main, change)
            .await
            .expect("valid");
        let all = versions(&mut watch, |pod| *container(pod, "/restartCount") == 1).await;
        assert!(all.iter().all(is_ready), "{all:#?}");
        node.end().await;
    });
}
