//! `image pull` from a private registry, set up by the usual recipes.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;

use tests::process::Process;
use tests::tools;
use tests::world::{World, run, text};

use super::after;

fn pull(mut command: Command, dir: &Path, image: &str) -> Command {
    command.current_dir(dir).env("HOME", dir).env_remove("SUDO_USER").env_remove("DOCKER_CONFIG");
    command.args(["image", "pull", "--private-registry", "registries.yaml", "--data-dir"]);
    command.arg(dir.join("data")).arg(image);
    command
}

#[test]
fn a_self_signed_certificate_is_its_own_authority() {
    if !tests::root("runtime::registries::a_self_signed_certificate_is_its_own_authority") {
        return;
    }
    let (dir, world) = (tempfile::tempdir().expect("a folder"), World::new("self-signed"));
    for name in ["server", "client"] {
        let recipe = format!(
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name} \
             -addext subjectAltName=IP:127.0.0.1 -keyout {name}.key -out {name}.crt"
        );
        run(Command::new("openssl").args(recipe.split(' ')).current_dir(&dir));
    }
    let config = "version: 0.1\nstorage: {inmemory: {}}\nhttp: {addr: '127.0.0.1:5000', \
                  tls: {certificate: server.crt, key: server.key, clientcas: [client.crt]}}\n";
    std::fs::write(dir.path().join("registry.yaml"), config).expect("is new");
    let mut serve = world.command(tools::required("docker-registry"));
    serve.args(["serve", "registry.yaml"]).current_dir(&dir);
    let mut registry = Process::start(&mut serve, &dir.path().join("registry.log"));
    registry.wait_for("listening on", 0);

    // The registry is empty: that it says so shows that each side has accepted the other.
    for (ca_file, says) in [("server.crt", "not found"), ("server.key", "no certificate in PEM")] {
        // As Notepad saves it.
        let config = format!(
            "\u{feff}configs:\r\n  '127.0.0.1:5000':\r\n    \
             tls: {{ca_file: {ca_file}, cert_file: client.crt, key_file: client.key}}\r\n"
        );
        std::fs::write(dir.path().join("registries.yaml"), config).expect("is ours");
        let command = world.command(tools::ours("orchestrator"));
        let output = pull(command, dir.path(), "127.0.0.1:5000/app").output().expect("starts");
        assert!(text(&output).contains(says), "{}", text(&output));
    }
}

/// Asks for a password, and lacks every image for `me:secret`. Ends at a connection without request.
fn serve_with_password(listener: &TcpListener) {
    for mut stream in listener.incoming().flatten() {
        let lines = BufReader::new(&stream).lines().map_while(Result::ok);
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        if head.is_empty() {
            return;
        }
        let known = head.iter().any(|line| line.ends_with("Basic bWU6c2VjcmV0"));
        let status = if known { "404 Not Found" } else { "401 Unauthorized" };
        let headers = "www-authenticate: Basic realm=\"r\"\r\nconnection: close\r\n";
        write!(stream, "HTTP/1.1 {status}\r\n{headers}\r\n").expect("the client waits");
    }
}

#[test]
fn the_login_of_the_user_behind_sudo_is_used() {
    if !tests::root("runtime::registries::the_login_of_the_user_behind_sudo_is_used") {
        return;
    }
    let dir = tempfile::tempdir().expect("a folder for the test");
    let listener = TcpListener::bind("127.0.0.1:0").expect("loopback has ports");
    let host = listener.local_addr().expect("is bound");
    let home = dir.path().join("ada");
    std::fs::create_dir_all(home.join(".docker")).expect("is new");
    let login = format!(r#"{{"auths": {{"{host}": {{"auth": "bWU6c2VjcmV0"}}}}}}"#);
    std::fs::write(home.join(".docker/config.json"), login).expect("is new");
    let passwd = format!("ada:x:1000:1000::{}:/bin/sh\n", home.display());
    std::fs::write(dir.path().join("passwd"), passwd).expect("is new");
    std::fs::write(dir.path().join("registries.yaml"), "").expect("is new");
    let server = std::thread::spawn(move || serve_with_password(&listener));
    for (user, says) in [("", "pull access denied"), ("ada", "not found")] {
        let command = Command::new(tools::ours("orchestrator"));
        let mut command = pull(command, dir.path(), &format!("{host}/app"));
        let mut command = after("mount --bind passwd /etc/passwd", command.env("SUDO_USER", user));
        let output = command.current_dir(&dir).output().expect("starts");
        assert!(text(&output).contains(says), "{}", text(&output));
    }
    drop(TcpStream::connect(host));
    server.join().expect("it ends");
}
