//! Programs that clients run in a container, and clients that attach to a container's own.

use std::time::Duration;

use node_host::cgroup;
use serde_json::json;
use shim::{ContainerPhase, ExecRequest, Pipe, ShimError, WindowSize};

use crate::in_private_network;
use crate::shim::Pod;

const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

fn command(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

/// Reads until the output contains `wanted`.
async fn read_until(pipe: &Pipe, wanted: &str) -> String {
    let mut text = String::new();
    let read = async {
        while !text.contains(wanted) {
            let mut chunk = [0; 4096];
            let length = pipe.read(&mut chunk).await.expect("reads");
            assert!(length > 0, "the stream ended after {text:?}");
            text.push_str(&String::from_utf8_lossy(&chunk[..length]));
        }
    };
    tokio::time::timeout(WAIT_TIMEOUT, read).await.expect("is said in time");
    text
}

#[test]
fn an_exec_runs_as_the_container_does() {
    in_private_network(|| async {
        let pod = Pod::start("exec").await;
        let security = json!({
            "runAsUser": 1000, "runAsGroup": 1001, "capabilities": {"drop": ["ALL"]},
            "allowPrivilegeEscalation": false, "seccompProfile": {"type": "RuntimeDefault"},
        });
        let container = json!({
            "name": "a", "args": ["id", "then", "sleep", "600"], "workingDir": "/made/here",
            "securityContext": security,
        });
        pod.shim.start(pod.request("a", container)).await.expect("starts");
        let run = |words: &'static [&'static str]| async {
            pod.shim.exec("a", &command(words), WAIT_TIMEOUT).await
        };
        let captured = run(&["testbox", "id", "then", "cat", "/proc/self/environ"]).await;
        let captured = captured.expect("runs");
        let text = String::from_utf8_lossy(&captured.text).into_owned();
        assert_eq!(captured.code, 0, "{text}");
        while !pod.output("a").contains("Seccomp_filters:") {
            tokio::task::yield_now().await;
        }
        let own = pod.output("a");
        assert!(own.contains("Seccomp: 2") && own.contains("Groups: 1001"), "{own}");
        assert!(text.starts_with(&own), "exec: {text}\ncontainer: {own}");
        assert!(text.contains("HOSTNAME=h"), "{text}");

        let failed = run(&["testbox", "cat", "/nope", "then", "exit", "3"]).await.expect("runs");
        assert_eq!(failed.code, 1);
        assert!(String::from_utf8_lossy(&failed.text).contains("/nope"), "errors are kept too");
        let much = run(&["testbox", "logs", "1000", "0", "100"]).await.expect("runs");
        assert_eq!((much.code, much.text.len()), (0, 10 << 10));
        let none = run(&["nope"]).await.expect_err("there is no such program").to_string();
        assert_eq!(none, "exec: \"nope\": executable file not found in $PATH");
        let unknown = pod.shim.exec("b", &command(&["x"]), WAIT_TIMEOUT).await;
        assert!(unknown.is_err_and(|error| error.to_string() == "container not found (\"b\")"));

        let late = Duration::from_millis(300);
        let slow = pod.shim.exec("a", &command(&["testbox", "sleep", "600"]), late).await;
        assert!(matches!(slow, Err(ShimError::TimedOut(_))), "{slow:?}");
        while cgroup::processes(&pod.cgroup).len() > 1 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    });
}

#[test]
fn a_terminal_has_its_size_from_the_start_and_a_name() {
    in_private_network(|| async {
        let pod = Pod::start("tty").await;
        let container = json!({"name": "a", "args": ["sleep", "600"],
                               "securityContext": {"runAsUser": 1000}});
        pod.shim.start(pod.request("a", container)).await.expect("starts");
        let request = ExecRequest {
            id: "a".into(),
            command: command(&["testbox", "tty", "then", "env"]),
            tty: true,
            size: Some(WindowSize { columns: 97, rows: 31 }),
        };
        let mut session = pod.shim.open_exec(request).await.expect("runs");
        let text = read_until(session.stdout.as_ref().expect("a terminal"), "TERM=xterm").await;
        assert!(text.contains("/dev/pts/0 97x31"), "{text}");
        assert_eq!(session.exit.code().await.expect("ends"), 0);
    });
}

#[test]
fn clients_follow_a_container_and_the_first_to_type_ends_its_input() {
    in_private_network(|| async {
        let pod = Pod::start("attach").await;
        let container =
            json!({"name": "a", "args": ["cat", "-"], "stdin": true, "stdinOnce": true});
        pod.shim.start(pod.request("a", container)).await.expect("starts");
        let other = pod.shim.attach("a", false, true, true).await.expect("attaches");
        let mut typist = pod.shim.attach("a", true, true, false).await.expect("attaches");
        assert!(other.stdin.is_none() && typist.stderr.is_none());
        let stdin = typist.stdin.take().expect("the container takes input");
        stdin.write_all(b"hello\n").await.expect("writes");
        for session in [&other, &typist] {
            read_until(session.stdout.as_ref().expect("is followed"), "hello\n").await;
        }
        drop(stdin);
        assert!(matches!(pod.ended("a").await, ContainerPhase::Exited { code: 0, .. }));
        assert_eq!(pod.output("a"), "hello\n");
        let late = pod.shim.attach("a", false, true, true).await.err().expect("has ended");
        pod.shim.shutdown().await.expect("ends");
        let later = pod.shim.attach("a", false, true, true).await.err().expect("has ended");
        for error in [late, later] {
            assert_eq!(error.to_string(), "container is in CONTAINER_EXITED state");
        }
    });
}
