//! Wrong flags and certificates have a one-line error that says what to do, and a non-zero exit.

use std::process::Command;

use tests::authority::Authority;
use tests::server::free_port;
use tests::tools;
use tests::world::{assert_error, text};

#[test]
fn the_orchestrator_says_what_is_wrong_with_its_flags() {
    let port = format!("--api-port={}", free_port());
    for (args, needle) in [
        (vec!["up", "--no-such-flag"], "no-such-flag"),
        (vec!["server"], "use `orchestrator up`"),
        (vec!["up", "--disable-kube-proxy"], "use --disable kube-proxy"),
        (vec!["up", "--no-node", "--config", "/no/such/config.yaml"], "/no/such/config.yaml"),
        (vec!["up", "--no-node", &port, "--cluster-cidr", "10.96.0.0/16"], "overlap"),
        (vec!["up", "--no-node", "--cluster-cidr", "banana"], "banana"),
        (vec!["image", "import", "/no/such/image.tar"], "/no/such/image.tar"),
    ] {
        // For an ordinary user it would first make a node's namespaces, on the real host.
        if args[0] == "image" && !tests::root("bad_input, of `image import`") {
            continue;
        }
        let dir = tempfile::tempdir().expect("a temporary folder can be made");
        let output = Command::new(tools::ours("orchestrator"))
            .args(&args)
            .arg("--data-dir")
            .arg(dir.path().join("data"))
            .env("HOME", dir.path())
            .output()
            .expect("the binary starts");
        assert!(!output.status.success(), "{args:?} must fail");
        assert_error(&output, needle);
    }
}

/// Goal: an orchestrator that cannot trust its store, or is not trusted by it, says so at once.
/// Method: one store with client certificates, and every wrong way to come to it.
#[test]
fn a_wrong_certificate_for_the_store_is_told_in_one_line() {
    let dir = tempfile::tempdir().expect("a temporary folder can be made");
    let file = |name: &str| dir.path().join(name).display().to_string();
    let (ours, ca) = (Authority::new(&dir.path().join("ours.pem")), file("ours.pem"));
    let (theirs, their_ca) = (Authority::new(&dir.path().join("theirs.pem")), file("theirs.pem"));
    for (authority, name) in [(&ours, "server"), (&ours, "client"), (&theirs, "foreign")] {
        authority.sign(&dir.path().join(name), |_| ());
    }
    let pair = |name: &str| (file(&format!("{name}.pem")), file(&format!("{name}.key")));
    let ((server_cert, server_key), (cert, key)) = (pair("server"), pair("client"));
    let (their_cert, their_key) = pair("foreign");
    let endpoint = format!("https://127.0.0.1:{}", free_port());
    let mut command = Command::new(tools::ours("store"));
    command.args([
        format!("--data-dir={}", dir.path().join("data").display()),
        format!("--listen-client-urls={endpoint}"),
        format!("--advertise-client-urls={endpoint}"),
        format!("--cert-file={server_cert}"),
        format!("--key-file={server_key}"),
        format!("--trusted-ca-file={ca}"),
        "--client-cert-auth".to_owned(),
    ]);
    let mut server = tests::process::Process::start(&mut command, &dir.path().join("log"));
    server.wait_for("ready to serve client requests", 0);

    let missing = dir.path().join("missing.pem").display().to_string();
    for (ca, cert, key, needle) in [
        (&their_ca, &cert, &key, endpoint.as_str()),
        (&ca, &their_cert, &their_key, endpoint.as_str()),
        (&missing, &cert, &key, missing.as_str()),
        (&server_key, &cert, &key, endpoint.as_str()),
    ] {
        let home = dir.path().join("home");
        let output = Command::new(tools::ours("orchestrator"))
            .args(["up", "--no-node", "--store-endpoints", &endpoint])
            .arg(format!("--api-port={}", free_port()))
            .args(["--store-cacert", ca, "--store-cert", cert, "--store-key", key])
            .arg("--data-dir")
            .arg(home.join("data"))
            .env("HOME", &home)
            .output()
            .expect("the binary starts");
        assert_eq!(output.status.code(), Some(1), "{}", text(&output));
        assert_error(&output, needle);
        let told = String::from_utf8_lossy(&output.stderr);
        let errors = told.lines().filter(|line| line.contains("error")).count();
        assert_eq!(errors, 1, "one line tells it: {told}");
    }
}
