//! The configuration file, the manifests folder, `check`, `settings` and `status`.

mod manifests;
mod settings;
mod status;

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use tests::cluster::Cluster;
use tests::process::{Process, eventually};
use tests::server::free_port;
use tests::tools;
use tests::world::{World, text};

/// A text as Windows PowerShell's `>` saves it.
fn utf16(text: &str) -> Vec<u8> {
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

/// The exit code and the output.
fn outcome(command: &mut Command) -> (i32, String) {
    let output = command.output().expect("the binary starts");
    (output.status.code().expect("no signal ends it"), text(&output))
}

/// Waits until `status` exits with `code` and says all of `needles`.
fn await_status(cluster: &Cluster, code: i32, needles: &[&str]) {
    let mut last = String::new();
    eventually(&format!("status exits with {code} and says {needles:?}"), || {
        let output = cluster.orchestrator(&["status"]);
        if text(&output) != last {
            last = text(&output);
            eprintln!("{last}");
        }
        let is_it =
            output.status.code() == Some(code) && needles.iter().all(|one| last.contains(one));
        if !is_it {
            std::thread::sleep(std::time::Duration::from_millis(300));
        }
        is_it.then_some(())
    });
}

/// Goal: a file that Windows saved starts a cluster, and every other command finds that cluster.
#[test]
fn one_file_configures_every_command() {
    if !tests::root("one_file_configures_every_command") {
        return;
    }
    let (world, dir) = (World::new("config"), tempfile::tempdir().expect("a folder"));
    let (config, data) = (dir.path().join("config.yaml"), dir.path().join("my data"));
    let settings = "data-dir: my data\nkubeconfig: kubeconfig\nno-node: yes\napi-port: 7000\n\
                    log-level: nonsense\nstore-listen: https://127.0.0.1:7002\n";
    fs::write(&config, utf16(settings)).expect("written");
    fs::create_dir(dir.path().join("config.yaml.d")).expect("made");
    fs::write(dir.path().join("config.yaml.d/port.yaml"), "\u{feff}api-port: 7001")
        .expect("written");
    let command = |words: &[&str]| {
        let mut command = world.command(tools::ours("orchestrator"));
        command.env("ORCHESTRATOR_CONFIG", &config).env_remove("ORCHESTRATOR_DATA_DIR");
        command.env_remove("ORCHESTRATOR_LOG").env_remove("SUDO_USER").args(words);
        command
    };

    let (code, said) = outcome(&mut command(&["up"]));
    assert!(code == 1 && said.contains("config.yaml:5)"), "the line of the bad value: {said}");
    let mut up = command(&["up"]);
    let mut up = Process::start(up.env("ORCHESTRATOR_LOG", "info"), &dir.path().join("log"));
    up.wait_for("is ready", 0);
    assert!(up.output().contains("https://127.0.0.1:7002"), "{}", up.output());
    assert!(dir.path().join("kubeconfig").exists());
    eventually("the API is ready", || {
        let (code, said) = outcome(&mut command(&["status"]));
        (code == 0 && said.contains("https://127.0.0.1:7001 is ready")).then_some(())
    });
    assert!(outcome(&mut command(&["env"])).1.contains("my data"));
    let (code, said) = outcome(&mut command(&["check"]));
    assert_eq!(code, 0, "its own ports are no finding: {said}");

    assert_eq!(outcome(&mut command(&["down", "--purge"])).0, 0);
    assert!(up.wait().success() && !data.exists());
    let (code, said) = outcome(&mut command(&["status"]));
    assert!(code == 3 && said.contains("holds no cluster"), "{said}");
}

#[test]
fn a_mistake_in_the_file_names_its_line_and_touches_nothing() {
    let dir = tempfile::tempdir().expect("a folder");
    let config = dir.path().join("config.yaml");
    fs::write(&config, utf16("# Ours\ndata-dir: data\nnode_name: a\n")).expect("written");
    for words in [&["up", "--no-node"][..], &["down", "--purge"], &["image", "ls"], &["status"]] {
        let mut command = Command::new(tools::ours("orchestrator"));
        command.args(words).arg("--config").arg(&config);
        let (code, said) = outcome(command.arg("--data-dir").arg(dir.path().join("data")));
        let why = "unknown key \"node_name\": did you mean \"node-name\"?";
        assert_eq!((code, said), (2, format!("error: {}:3: {why}\n", config.display())));
    }
    assert!(!dir.path().join("data").exists());
}

#[test]
fn check_names_the_program_on_a_port() {
    let dir = tempfile::tempdir().expect("a folder");
    let listener = TcpListener::bind(("127.0.0.1", free_port())).expect("a free port");
    let taken = listener.local_addr().expect("an address").port();
    let check = |data: &Path, port: u16| {
        let mut command = Command::new(tools::ours("orchestrator"));
        command.args(["check", "--no-node", "--api-address=127.0.0.1", "--config=/dev/null"]);
        command.arg(format!("--store-listen=https://127.0.0.1:{}", free_port()));
        outcome(command.arg(format!("--api-port={port}")).arg("--data-dir").arg(data))
    };
    let data = dir.path().join("data");
    let (code, said) = check(&data, taken);
    assert!(
        code == 1 && said.starts_with(&format!("fatal: port {taken} is in use by hosts")),
        "{said}"
    );
    assert!(said.contains(&format!("(process {})", std::process::id())), "{said}");
    let (code, said) = check(&data, free_port());
    assert!(code == 0 && said.ends_with("This machine can run the cluster.\n"), "{said}");
    assert!(!data.exists(), "it changes nothing");
}

#[test]
fn check_refuses_the_networks_that_a_cluster_with_a_name_cannot_have() {
    for flags in
        ["--pod-network=wireguard", "--cluster-cidr=fd00:1::/56 --service-cidr=fd00:2::/108"]
    {
        let mut command = Command::new(tools::ours("orchestrator"));
        command.args(["check", "--name=never-started", "--config=/dev/null"]);
        let (code, said) = outcome(command.args(flags.split(' ')));
        assert!(code == 1 && said.contains("without root, or with --name"), "{said}");
    }
}
