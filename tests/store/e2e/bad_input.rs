//! Bad input has a one-line error that says what to do, a non-zero exit, and loses nothing.

use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Output};

use tests::server::{Program, Server, free_port};
use tests::tools;
use tests::world::assert_error;

/// Runs the store with arguments that cannot work.
fn store(args: &[&str]) -> Output {
    let output = Command::new(tools::ours("store")).args(args).output().expect("the binary starts");
    assert!(!output.status.success(), "{args:?} must fail");
    output
}

fn loopback(dir: &Path) -> Vec<String> {
    vec![
        format!("--data-dir={}", dir.display()),
        format!("--listen-client-urls=http://127.0.0.1:{}", free_port()),
        "--advertise-client-urls=http://127.0.0.1:1".to_string(),
        format!("--listen-peer-urls=http://127.0.0.1:{}", free_port()),
    ]
}

#[test]
fn an_unknown_flag_is_named() {
    let output = store(&["--no-such-flag"]);
    assert_error(&output, "no-such-flag");
    assert_eq!(output.status.code(), Some(2), "etcd's exit code for usage");
}

#[test]
fn a_port_in_use_is_named() {
    let listener = TcpListener::bind(("127.0.0.1", free_port())).expect("a free port can be bound");
    let address = listener.local_addr().expect("a listener has an address").to_string();
    let dir = tempfile::tempdir().expect("a temporary folder can be made");
    let data = dir.path().join("data");
    let mut args = loopback(&data);
    args[1] = format!("--listen-client-urls=http://{address}");
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    assert_error(&store(&args), &address);
}

#[test]
fn a_data_folder_in_use_is_refused_and_its_owner_goes_on() {
    let dir = tempfile::tempdir().expect("a temporary folder can be made");
    let data = dir.path().join("data");
    let mut server = Server::start(Program::Ours, &data, &[]);
    let args = loopback(&data);
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    assert_error(&store(&args), "in use");
    assert!(
        server.process.stop().code().is_some_and(|code| code == 0) || true_by_signal(&mut server)
    );
}

/// etcd dies by the signal that stopped it, unless it is process 1.
fn true_by_signal(server: &mut Server) -> bool {
    use std::os::unix::process::ExitStatusExt;
    server.process.wait().signal() == Some(15)
}

#[test]
fn bad_values_are_refused_before_anything_is_touched() {
    let dir = tempfile::tempdir().expect("a temporary folder can be made");
    let data = dir.path().join("data");
    let cases = [
        ("--listen-client-urls=127.0.0.1:2379", "listen-client-urls"),
        ("--listen-client-urls=http://example.com:2379", "example.com"),
        ("--election-timeout=100", "election"),
        ("--quota-backend-bytes=lots", "quota-backend-bytes"),
        ("--cert-file=/no/such/file.pem", "/no/such/file.pem"),
    ];
    for (bad, needle) in cases {
        let mut args = loopback(&data);
        args.retain(|arg| !arg.starts_with(bad.split('=').next().expect("flags have names")));
        args.push(bad.to_string());
        if bad.starts_with("--cert-file") {
            args[1] = args[1].replace("http://", "https://");
            args.push("--key-file=/no/such/key.pem".to_string());
        }
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        assert_error(&store(&args), needle);
        assert!(!data.join("member").exists(), "{bad} touched the data folder");
    }
}

/// Goal: a folder that others have access to is used, for volumes come like that, with a warning that
/// says what they can do.
#[test]
fn a_folder_that_is_open_to_others_is_told_of() {
    use std::os::unix::fs::PermissionsExt as _;
    let dir = tempfile::tempdir().expect("a temporary folder can be made");
    for (mode, can) in [(0o777, "change"), (0o720, "change"), (0o755, "read")] {
        let data = dir.path().join(format!("{mode:o}"));
        std::fs::create_dir(&data).expect("a folder can be made");
        let mode = std::fs::Permissions::from_mode(mode);
        std::fs::set_permissions(&data, mode).expect("its mode can be set");
        let server = Server::start(Program::Ours, &data, &[]);
        let warning = format!("others can {can} the data; 0700 is safer");
        assert!(server.process.output().contains(&warning));
    }
}
