//! The measuring client itself, over TLS: that it drives a server which wants certificates, with the
//! light client and with the complete one. Its figures are not looked at.

use std::process::{Command, Output};

use tests::authority::Authority;
use tests::load::endpoint::{Endpoint, TlsFiles};
use tests::process::Process;
use tests::server::{Program, Server, free_port};
use tests::world::text;

/// Goal: each way to drive a server works over TLS with a client's certificate, and a wrong one ends
/// with an error. Method: a second of each on an empty store.
#[test]
#[ignore = "suite tools"]
fn load_comes_over_tls_with_a_certificate() {
    let dir = tempfile::tempdir().expect("a temporary folder can be made");
    let file = |name: &str| dir.path().join(name).display().to_string();
    let authority = Authority::new(&dir.path().join("ca.pem"));
    authority.sign_nameless(&dir.path().join("server"));
    authority.sign_named(&dir.path().join("client"), "client");
    Authority::new(&dir.path().join("other.pem")).sign_named(&dir.path().join("stranger"), "x");
    let server = Server::start_secure(Program::Ours, &dir.path().join("data"), dir.path(), &[]);
    let load = |what: &str, who: &str| -> Output {
        let mut command = Command::new(tests::tools::ours("load"));
        command.args(["run", what, "--endpoint", &server.url()]);
        command.args(["--cacert", &file("ca.pem")]);
        if who != "nobody" {
            command.args(["--cert", &file(&format!("{who}.pem"))]);
            command.args(["--key", &file(&format!("{who}.key"))]);
        }
        command.args(["--clients", "4", "--connections", "2", "--seconds", "1", "--keys", "200"]);
        command.args(["--rows", "10", "--watchers", "4", "--puts", "50", "--value-size", "16"]);
        command.output().expect("it starts")
    };
    let ways = [
        "fill",
        "put",
        "range",
        "txn",
        "lease-grant",
        "lease-keepalive",
        "watch",
        "watch-latency",
        "kubernetes",
    ];
    for what in ways {
        let output = load(what, "client");
        assert!(output.status.success(), "{what}: {}", text(&output));
        assert!(text(&output).contains(&server.url()), "{what}: {}", text(&output));
    }
    for who in ["nobody", "stranger"] {
        let output = load("put", who);
        assert!(!output.status.success(), "{who} was let in: {}", text(&output));
        assert!(text(&output).contains("load: "), "{who}: {}", text(&output));
    }
}

/// Goal: the jobs that kill or depose a member of three run to their end.
#[test]
#[ignore = "suite tools"]
fn load_measures_changes_of_leader() {
    for what in ["failover", "transfer", "follower-down"] {
        let mut command = Command::new(tests::tools::ours("load"));
        command.args(["run", what, "--against=ours", "--members=3", "--times=2", "--rounds=1"]);
        command.args(["--seconds=1", "--keys=200", "--clients=2"]);
        let printed = text(&command.output().expect("it starts"));
        let row = printed.lines().find(|line| line.starts_with(&format!("| {what}")));
        let p50 = row.and_then(|row| row.split('|').nth(4)?.trim().parse::<f64>().ok());
        assert!(p50.is_some(), "{what}: {printed}");
    }
}

/// Goal: the limit's puts reach its followers' files, and its context switches are counted.
#[test]
#[ignore = "suite tools"]
fn load_measures_the_limit_with_followers() {
    let dir = tempfile::tempdir().expect("a temporary folder can be made");
    let mut command = Command::new(tests::tools::ours("load"));
    command.args(["run", "put", "--against=limit", "--members=3", "--rounds=1", "--seconds=1"]);
    let printed = tests::world::run(command.arg("--dir").arg(dir.path()));

    let row = printed.lines().find(|line| line.starts_with("| put | limit"));
    let switches = row.and_then(|row| row.split('|').nth(11)?.trim().parse::<f64>().ok());
    assert!(switches.is_some(), "{printed}");
    for member in 0..3 {
        let log = std::fs::read(dir.path().join(format!("limit/{member}/log"))).expect("a log");
        assert!(log.starts_with(b"load/"), "member {member} has no put");
    }
}

/// Goal: `large` runs to its last step, also on a baseline, and divides by that one's figures.
#[test]
#[ignore = "suite tools"]
fn load_measures_upkeep_beside_a_baseline() {
    let mut command = Command::new(tests::tools::ours("load"));
    command.args(["large", "--against=ours", "--rounds=1", "--megabytes=1", "--baseline"]);
    let printed = tests::world::run(command.arg(tests::tools::ours("store")));
    let (_, ratios) = printed.split_once("÷ baseline").unwrap_or_default();
    assert!(ratios.contains("| defragment |"), "{printed}");
}

/// Goal: the Go client runs a job on three members.
#[test]
#[ignore = "suite tools"]
fn load_drives_the_go_client() {
    if tests::tools::theirs("go-load").is_none() {
        return tests::skip("load", "needs go-load");
    }
    let mut command = Command::new(tests::tools::ours("load"));
    command.args(["run", "mixed", "--client=go", "--against=ours", "--members=3", "--route=all"]);
    command.args(["--rounds=1", "--seconds=1", "--keys=200", "--clients=3"]);
    let printed = tests::world::run(&mut command);
    let row = printed.lines().find(|line| line.starts_with("| mixed, Go client | ours"));
    let rate = row.and_then(|row| row.split('|').nth(3)?.trim().parse::<u64>().ok());
    assert!(rate.is_some(), "{printed}");
}

/// Goal: every job of the Kubernetes API is answered, and every watcher gets all its events.
#[test]
#[ignore = "suite tools"]
fn load_drives_the_kubernetes_api() {
    let mut command = Command::new(tests::tools::ours("load"));
    command.args(["api", "--only-ours", "--pods=40", "--config-maps=40", "--watchers=3"]);
    let printed = tests::world::run(&mut command);
    assert!(printed.contains("| get ConfigMap | CPU"), "{printed}");
}

#[tokio::test]
#[ignore = "suite tools"]
async fn the_api_limit_answers_with_the_file_of_the_resource() {
    let dir = tempfile::tempdir().expect("a temporary folder can be made");
    let file = |name: &str| dir.path().join(name);
    Authority::new(&file("ca.pem")).sign_nameless(&file("server"));
    std::fs::write(file("namespaces"), "a Namespace").expect("written");
    std::fs::write(file("pods"), "a Pod").expect("written");

    let address = format!("127.0.0.1:{}", free_port());
    let mut command = Command::new(tests::tools::ours("load"));
    command.args(["api-limit", "--listen", &address]).args([file("namespaces"), file("pods")]);
    command.arg("--cert").arg(file("server.pem")).arg("--key").arg(file("server.key"));
    let mut server = Process::start(&mut command, &file("log"));
    server.wait_for("ready to serve", 0);

    let url = format!("https://{address}");
    let tls = TlsFiles { cacert: Some(file("ca.pem")), ..TlsFiles::default() };
    let socket = Endpoint::new(&url, &tls).expect("a URL").connect().await.expect("connected");
    let (client, connection) = h2::client::handshake(socket).await.expect("a handshake");
    tokio::spawn(connection);

    for (path, status, expected) in [
        ("namespaces/a", 200, "a Namespace"),
        ("namespaces/a/pods/b", 200, "a Pod"),
        ("nodes", 404, ""),
    ] {
        let request = http::Request::put(format!("{url}/api/v1/{path}")).body(()).expect("valid");
        let mut client = client.clone().ready().await.expect("open");
        let (response, mut upload) = client.send_request(request, false).expect("sent");
        // The upload is larger than the window of HTTP/2.
        upload.send_data(vec![0_u8; 100_000].into(), true).expect("sent");

        let mut response = response.await.expect("answered");
        assert_eq!(response.status().as_u16(), status, "{path}");
        let body = response.body_mut().data().await.transpose().expect("a body");
        assert_eq!(body.unwrap_or_default(), expected, "{path}");
    }
}
