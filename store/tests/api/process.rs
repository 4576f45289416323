//! The binary as a process: what its surroundings do to it.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use super::*;

/// A started `store`, which ends with the test.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        // Gone already is as good.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

async fn connected(address: &str) -> Channel {
    let endpoint = tonic::transport::Endpoint::from_shared(address.to_owned()).expect("a URL");
    for _ in 0..200 {
        if let Ok(channel) = endpoint.connect().await {
            return channel;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    panic!("nothing listens on {address}");
}

/// Goal: clients that take all the connections there are leave the store the files it needs. A
/// second after a write it opens new ones.
#[tokio::test]
async fn connections_leave_files_for_the_data() {
    let dir = tempfile::tempdir().expect("a temporary folder can be made");
    let port = ports::free_port();
    let url = format!("http://127.0.0.1:{port}");
    let mut command = Command::new("sh");
    command.args(["-c", "ulimit -n 200 && exec \"$@\"", "sh", env!("CARGO_BIN_EXE_store")]);
    command.args(["--listen-client-urls", &url, "--advertise-client-urls", &url]);
    command.arg("--data-dir").arg(dir.path().join("data")).stderr(Stdio::null());
    let _process = Process(command.spawn().expect("the store starts"));
    let mut kv = pb::kv_client::KvClient::new(connected(&url).await);

    let mut idle = Vec::new();
    for _ in 0..250 {
        idle.push(tokio::net::TcpStream::connect(("127.0.0.1", port)).await.expect("a place"));
    }
    for nth in 0..30 {
        kv.put(put(&format!("key {nth}"), "value")).await.expect("the store goes on");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Runs the binary to its end: the exit code, and what it says on standard error.
fn ended(command: &mut Command) -> (Option<i32>, String) {
    let output = command.output().expect("the store starts");
    (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
}

/// Goal: the environment is read only where it is meant for the store, and never repeated.
#[test]
fn variables_that_are_no_text() {
    use std::os::unix::ffi::OsStrExt as _;
    let value = std::ffi::OsStr::from_bytes(b"secret\xff");
    let store = || Command::new(env!("CARGO_BIN_EXE_store"));
    assert_eq!(ended(store().arg("--version").env("OTHER", value)), (Some(0), String::new()));
    let refused = ended(store().env("ETCD_NAME", value));
    assert_eq!(refused, (Some(1), "store: ETCD_NAME is not UTF-8\n".to_owned()));
}

/// Goal: the reason of a failed start is in the log file, and once on standard error.
#[test]
fn why_a_start_failed_is_in_the_log() {
    let dir = tempfile::tempdir().expect("a temporary folder can be made");
    let reason = "couldn't find local name";
    for places in ["", "stderr,"] {
        let log = dir.path().join(format!("{}.log", places.len()));
        let mut command = Command::new(env!("CARGO_BIN_EXE_store"));
        command.arg(format!("--log-outputs={places}{}", log.display()));
        command.arg("--listen-client-urls=http://127.0.0.1:0");
        command.arg("--advertise-client-urls=http://127.0.0.1:1");
        command.arg("--initial-cluster=other=http://127.0.0.1:1").arg("--data-dir");
        let (code, said) = ended(command.arg(dir.path().join("data")));
        assert_eq!((code, said.matches(reason).count()), (Some(1), 1), "{said}");
        let kept = std::fs::read_to_string(log).expect("the log is a file");
        assert_eq!(kept.matches(reason).count(), 1, "{kept}");
    }
}
