//! Programs run in containers by the real kubectl: exec, attach, cp and run; ports and proxies.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use serde_json::json;
use tests::cluster::Cluster;
use tests::process::{Process, eventually};
use tests::world::{run, text};

/// With `false`, kubectl speaks SPDY as it did before version 1.30.
const WEBSOCKETS: &str = "KUBECTL_REMOTE_COMMAND_WEBSOCKETS";

#[test]
fn programs_run_in_containers_for_kubectl() {
    if !tests::root("streams::programs_run_in_containers_for_kubectl") {
        return;
    }
    let mut cluster = Cluster::up("streams");
    let image = busybox(cluster.dir());
    let import = cluster.orchestrator(&["image", "import", image.to_str().expect("is text")]);
    assert!(import.status.success(), "{}", text(&import));
    cluster.kubectl("run box --image=busybox:test --restart=Never -- sleep 3600");
    cluster.kubectl("wait pod/box --for=condition=Ready --timeout=60s");
    let slow = slow_reader(&cluster);

    for websockets in ["true", "false"] {
        exec_tells_output_and_exit_code(&cluster, websockets);
        a_terminal_has_the_clients_size(&cluster, websockets);
    }
    files_are_copied_both_ways(&cluster);
    run_attaches_and_cleans_up(&cluster);
    a_client_detaches_from_an_input_that_stays_open(&cluster);
    a_client_that_leaves_takes_its_program_along(&cluster);
    a_program_finishes_the_input_of_a_client_that_has_left(&cluster);
    the_previous_log_is_that_of_the_last_crash(&cluster);
    refusals_say_why(&cluster);
    logs_come_in_frames(&cluster);
    serve_files(&cluster);
    for websockets in ["true", "false"] {
        ports_are_forwarded(&cluster, websockets);
    }
    requests_are_proxied(&cluster);
    a_careless_namespace_leaves_the_kubelet_to_the_others(&cluster);
    assert_eq!(slow.join().expect("it reads"), 100_000);
    cluster.purge();
}

/// An image archive with Debian's static busybox.
pub(crate) fn busybox(dir: &Path) -> PathBuf {
    let root = dir.join("busybox");
    std::fs::create_dir_all(root.join("bin")).expect("makes");
    std::fs::create_dir_all(root.join("tmp")).expect("makes");
    std::fs::copy("/bin/busybox", root.join("bin/busybox")).expect("busybox-static is installed");
    for name in ["sh", "cat", "tar", "sleep", "stty", "tty", "wc", "echo", "ls", "mkdir"] {
        std::os::unix::fs::symlink("busybox", root.join("bin").join(name)).expect("links");
    }
    run(Command::new("tar").arg("-C").arg(&root).arg("-cf").arg(dir.join("layer.tar")).arg("."));
    let sum = run(Command::new("sha256sum").arg(dir.join("layer.tar")));
    let layer = format!("sha256:{}", sum.split(' ').next().unwrap_or_default());
    let config = json!({
        "architecture": "amd64", "os": "linux", "config": {"Env": ["PATH=/bin"], "Cmd": ["sh"]},
        "rootfs": {"type": "layers", "diff_ids": [layer]},
    });
    let manifest = json!([
        {"Config": "config.json", "RepoTags": ["busybox:test"], "Layers": ["layer.tar"]}
    ]);
    std::fs::write(dir.join("config.json"), config.to_string()).expect("writes");
    std::fs::write(dir.join("manifest.json"), manifest.to_string()).expect("writes");
    let image = dir.join("busybox.tar");
    let parts = ["manifest.json", "config.json", "layer.tar"];
    run(Command::new("tar").arg("-C").arg(dir).arg("-cf").arg(&image).args(parts));
    image
}

/// kubectl with further arguments that may hold blanks, and an input.
fn with_input(command: &mut Command, more: &[&str], input: &[u8]) -> Output {
    command.args(more).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("kubectl starts");
    let mut stdin = child.stdin.take().expect("is piped");
    std::thread::scope(|scope| {
        // A program that reads nothing leaves a broken pipe.
        scope.spawn(move || _ = stdin.write_all(input));
        child.wait_with_output().expect("kubectl ends")
    })
}

fn exec_tells_output_and_exit_code(cluster: &Cluster, websockets: &str) {
    let script = "echo out; echo err >&2; exit 7";
    let output = with_input(
        cluster.kubectl_command("exec box -- sh -c").env(WEBSOCKETS, websockets),
        &[script],
        b"",
    );
    assert_eq!(output.status.code(), Some(7), "{}", text(&output));
    assert_eq!(output.stdout, b"out\n");
    assert!(String::from_utf8_lossy(&output.stderr).starts_with("err\n"), "{}", text(&output));
    // More than any buffer on the way holds, there and back.
    let much = vec![b'x'; 5 << 20];
    let output = with_input(
        cluster.kubectl_command("exec -i box -- cat").env(WEBSOCKETS, websockets),
        &[],
        &much,
    );
    assert!(output.status.success() && output.stdout == much, "{} bytes", output.stdout.len());
}

fn a_terminal_has_the_clients_size(cluster: &Cluster, websockets: &str) {
    const IN_TERMINAL: &str = "import pty, os, sys, fcntl, termios, struct\n\
        pid, master = pty.fork()\n\
        if pid == 0:\n\
        \x20   fcntl.ioctl(0, termios.TIOCSWINSZ, struct.pack('HHHH', 33, 99, 0, 0))\n\
        \x20   os.execvp(sys.argv[1], sys.argv[1:])\n\
        while True:\n\
        \x20   try: part = os.read(master, 4096)\n\
        \x20   except OSError: break\n\
        \x20   if not part: break\n\
        \x20   os.write(1, part)\n\
        sys.exit(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))";
    let kubectl = cluster.kubectl_command("exec -it box -- sh -c");
    let mut command = cluster.world.command("python3");
    // Both commands enter the machine; once is enough.
    let words = kubectl.get_args().skip_while(|word| *word != "--").skip(1);
    command.args(["-c", IN_TERMINAL]).args(words).arg("stty size; tty; exit 5");
    for (name, value) in kubectl.get_envs() {
        command.env(name, value.expect("is set"));
    }
    let output = command.env(WEBSOCKETS, websockets).output().expect("python starts");
    let said = text(&output);
    assert!(said.contains("33 99") && said.contains("/dev/pts/"), "{said}");
    assert_eq!(output.status.code(), Some(5), "{said}");
}

fn files_are_copied_both_ways(cluster: &Cluster) {
    let (there, back) = (cluster.dir().join("there"), cluster.dir().join("back"));
    std::fs::create_dir_all(there.join("sub")).expect("makes");
    let large: Vec<u8> = (0..3_000_000_u32).map(|n| n.to_le_bytes()[1]).collect();
    std::fs::write(there.join("sub/large"), &large).expect("writes");
    std::fs::write(there.join("small"), "text").expect("writes");
    cluster.kubectl(&format!("cp {} box:/tmp/copied", there.display()));
    cluster.kubectl(&format!("cp box:/tmp/copied {}", back.display()));
    assert_eq!(std::fs::read(back.join("small")).expect("came back"), b"text");
    assert!(std::fs::read(back.join("sub/large")).expect("came back") == large);
}

fn run_attaches_and_cleans_up(cluster: &Cluster) {
    let args = "run one -i --rm --quiet --image=busybox:test --restart=Never --";
    let output =
        with_input(&mut cluster.kubectl_command(args), &["sh", "-c", "cat; exit 3"], b"through\n");
    assert!(String::from_utf8_lossy(&output.stdout).contains("through"), "{}", text(&output));
    assert_eq!(output.status.code(), Some(3), "{}", text(&output));
    cluster.eventually_items("pods", "the pod is removed", |pods| pods.len() == 1);
}

fn a_client_detaches_from_an_input_that_stays_open(cluster: &Cluster) {
    let args = "run open -i --leave-stdin-open --image=busybox:test --restart=OnFailure --";
    let output = with_input(&mut cluster.kubectl_command(args), &["cat"], b"through\n");
    assert!(output.status.success(), "{}", text(&output));
    assert_eq!(cluster.json("pod open")["status"]["phase"], "Running");
    cluster.kubectl("delete pod open --now");
}

fn a_client_that_leaves_takes_its_program_along(cluster: &Cluster) {
    let pod = cluster.json("pod box");
    let uid = pod["metadata"]["uid"].as_str().expect("pods have uids");
    let runs = || {
        let command = |pid: &i32| std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        cluster.pids_of(uid).iter().any(|pid| command(pid) == b"sleep\x004321\0")
    };
    let mut client = cluster.kubectl_command("exec box -- sleep 4321").spawn().expect("starts");
    eventually("the program runs", || runs().then_some(()));
    client.kill().expect("it runs");
    client.wait().expect("it ends");
    eventually("the program is gone", || (!runs()).then_some(()));
}

/// Counts the lines of a program that has ended three of kubectl's pings before they are read.
fn slow_reader(cluster: &Cluster) -> std::thread::JoinHandle<usize> {
    let mut command = cluster.kubectl_command("exec box -- busybox seq 100000");
    std::thread::spawn(move || {
        let client = command.stdout(Stdio::piped()).spawn().expect("starts");
        std::thread::sleep(std::time::Duration::from_secs(16));
        text(&client.wait_with_output().expect("it ends")).lines().count()
    })
}

fn a_program_finishes_the_input_of_a_client_that_has_left(cluster: &Cluster) {
    let made = |name| {
        cluster.try_kubectl(&format!("exec box -- ls /tmp/{name}")).status.success().then_some(())
    };
    let mut command = cluster.kubectl_command("exec -i box -- sh -c");
    command.arg("mkdir /tmp/begun; cat; busybox seq 100000 && mkdir /tmp/done");
    let mut client = command.stdin(Stdio::piped()).spawn().expect("starts");
    eventually("the program runs", || made("begun"));
    client.kill().expect("it runs");
    client.wait().expect("it ends");
    eventually("the program has finished", || made("done"));
}

fn the_previous_log_is_that_of_the_last_crash(cluster: &Cluster) {
    cluster.kubectl("run crash --image=busybox:test -- cat /proc/sys/kernel/random/uuid");
    eventually("it waits for its restart", || {
        let [previous, latest] =
            ["logs -p crash", "logs crash"].map(|line| cluster.try_kubectl(line).stdout);
        (!latest.is_empty() && previous == latest).then_some(())
    });
}

fn refusals_say_why(cluster: &Cluster) {
    let said = |args: &str| {
        let output = cluster.try_kubectl(args);
        assert!(!output.status.success(), "{args}: {}", text(&output));
        text(&output)
    };
    assert!(said("exec box -- nope").contains("executable file not found in $PATH"));
    assert!(said("exec box -c other -- ls").contains("container other is not valid for pod box"));
}

fn logs_come_in_frames(cluster: &Cluster) {
    cluster.kubectl("run talk --image=busybox:test --restart=Never -- echo framed");
    eventually("it has spoken", || {
        text(&cluster.try_kubectl("logs talk")).contains("framed").then_some(())
    });
    let socket = cluster.dir().join("proxy");
    let mut proxy = cluster
        .kubectl_command("proxy")
        .arg(format!("--unix-socket={}", socket.display()))
        .stdout(Stdio::null())
        .spawn()
        .expect("kubectl starts");
    eventually("the proxy listens", || socket.exists().then_some(()));
    let output = Command::new("curl")
        .args(["--silent", "--include", "--http1.1", "--max-time", "10", "--unix-socket"])
        .arg(&socket)
        .args(["-H", "Connection: Upgrade", "-H", "Upgrade: websocket"])
        .args([
            "-H",
            "Sec-WebSocket-Version: 13",
            "-H",
            "Sec-WebSocket-Key: AQIDBAUGBwgJCgsMDQ4PEA==",
        ])
        .arg("http://localhost/api/v1/namespaces/default/pods/talk/log")
        .output()
        .expect("curl starts");
    proxy.kill().expect("it runs");
    proxy.wait().expect("it ends");
    // One binary message of seven bytes.
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(said.starts_with("HTTP/1.1 101"), "{said}");
    assert!(output.stdout.windows(9).any(|nine| nine == b"\x82\x07framed\n"), "{said}");
}

/// A pod that serves files at port 80, and at port 81 of its loopback interface only.
fn serve_files(cluster: &Cluster) {
    let script = "cd /tmp; echo '<a href=\"/large\">' >index.html; busybox seq 1000000 >large; \
                  busybox httpd -p 127.0.0.1:81; exec busybox httpd -f";
    run(cluster
        .kubectl_command("run web --image=busybox:test --port=80 --expose -- sh -c")
        .arg(script));
    let get = "get --raw /api/v1/namespaces/default/services/web:80/proxy/";
    eventually("the Service answers", || cluster.try_kubectl(get).status.success().then_some(()));
}

fn ports_are_forwarded(cluster: &Cluster, websockets: &str) {
    let mut command = cluster.kubectl_command("port-forward web 8081:81 8082:82");
    command.env("KUBECTL_PORT_FORWARD_WEBSOCKETS", websockets);
    let mut forward =
        Process::start(&mut command, &cluster.dir().join(format!("forward-{websockets}")));
    forward.wait_for("8082 -> 82", 0);
    let large: String = (1..=1_000_000).map(|number| format!("{number}\n")).collect();
    let fetch =
        || run(cluster.world.command("curl").args(["-sS", "-m60", "http://127.0.0.1:8081/large"]));
    std::thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| assert!(fetch().trim_end() == large.trim_end()));
        }
    });
    assert!(cluster.http("http://127.0.0.1:8082/").is_err());
    forward.wait();
    assert!(
        forward.output().contains("error forwarding port 82 to pod web"),
        "{}",
        forward.output()
    );
}

fn requests_are_proxied(cluster: &Cluster) {
    let get = |path: &str| text(&cluster.try_kubectl(&format!("get --raw {path}")));
    for object in ["pods/web", "pods/http:web:80", "services/web"] {
        let path = format!("/api/v1/namespaces/default/{object}/proxy");
        assert_eq!(get(&path).trim(), format!("<a href=\"{path}/large\">"));
    }
    assert!(
        get("/api/v1/namespaces/default/pods/web:81/proxy/")
            .contains("error trying to reach service")
    );
    assert!(
        get("/api/v1/namespaces/default/services/web:81/proxy/").contains("no service port 81")
    );
    let node = cluster.kubectl("get nodes -o jsonpath={.items[0].metadata.name}");
    assert_eq!(get(&format!("/api/v1/nodes/{}/proxy/healthz", node.trim())).trim(), "ok");
}

/// Opens more silent connections than the kubelet has slots, and then streams until one is refused.
/// Prints the refusal, and the status of a request for a log of another namespace.
const CARELESS: &str = r#"
import http.client, resource, socket, ssl, sys
resource.setrlimit(resource.RLIMIT_NOFILE, (4096, 4096))
held, tls = [socket.create_connection(("127.0.0.1", 10250)) for _ in range(1100)], ssl._create_unverified_context()
held[0].settimeout(5)
assert held[0].recv(1) == b"", "the oldest is closed"
def ask(method, path, headers):
    held.append(http.client.HTTPSConnection("127.0.0.1", 6443, context=tls, timeout=60))
    held[-1].request(method, "/api/v1/namespaces/" + path, headers={"Authorization": "Bearer " + sys.argv[1], **headers})
    return held[-1].getresponse()
upgrade = {"Connection": "Upgrade", "Upgrade": "SPDY/3.1", "X-Stream-Protocol-Version": "portforward.k8s.io"}
while (answer := ask("POST", "careless/pods/box/portforward", upgrade)).status == 101:
    pass
print(answer.status, answer.read().decode(), "others:", ask("GET", "default/pods/talk/log", {}).status)
"#;

fn a_careless_namespace_leaves_the_kubelet_to_the_others(cluster: &Cluster) {
    cluster.kubectl("create namespace careless");
    cluster
        .kubectl("create clusterrolebinding a --clusterrole=edit --serviceaccount=default:default");
    cluster.kubectl("run box -n careless --image=testbox:v1");
    cluster.kubectl("wait pod/box -n careless --for=condition=Ready --timeout=60s");
    let token = cluster.kubectl("create token default");
    let said = run(cluster.world.command("python3").args(["-c", CARELESS, token.trim()]));
    assert!(said.starts_with("429 ") && said.contains(" of the 896 streams that node"), "{said}");
    assert!(said.trim_end().ends_with("others: 200"), "{said}");
    eventually("its streams have ended", || {
        cluster.try_kubectl("logs box -n careless").status.success().then_some(())
    });
}
