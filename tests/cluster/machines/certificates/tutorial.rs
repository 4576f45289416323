//! All commands of the tutorial, as its page has them: with Podman, three machines and Pebble.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde_json::json;
use tests::machines::{Machine, Machines};
use tests::tools;
use tests::world::text;

use super::pebble::Pebble;

const HOST: &str = "site.example.org";

#[test]
#[ignore = "suite certificates"]
fn the_tutorial_leads_from_a_containerfile_to_https_on_three_machines() {
    let test = "certificates::tutorial::the_tutorial_leads_from_a_containerfile_to_https_on_three_machines";
    if !Path::new("/usr/bin/podman").exists() {
        return tests::skip(test, "needs Podman");
    }
    let Some(pebble) = &Pebble::start(test, "acme-tutorial", &json!({})) else { return };
    // Cargo runs tests in their crate's folder.
    let top = Path::new("..").canonicalize().expect("it is there");
    let page = fs::read_to_string(top.join("orchestrator/docs/tutorial.md")).expect("it is text");
    let cluster = &Machines::up_in(Arc::clone(&pebble.world), 1, 0, &[]);
    let (first, mut joined) = (&cluster.masters[0], Vec::<Machine>::new());
    let mut terminal = Terminal::new(cluster, top);

    for block in page.split("```").skip(1).step_by(2) {
        match block.trim_end().split_once('\n').expect("a block has a language") {
            // The cluster runs already, and `the_tutorial_needs_no_kubectl` runs the removal.
            ("text", "orchestrator up") | ("sh", "orchestrator down --purge") => {}
            ("text", "orchestrator up --join https://HOST:6443 --token TOKEN") => {
                let printed =
                    terminal.printed.lines().find_map(|line| line.split_once(" up --join "));
                let rest = printed.expect("the token comes with a command").1.split_whitespace();
                let flags = Vec::from_iter(["--join"].into_iter().chain(rest));
                joined.extend(["second", "third"].map(|name| cluster.add(name)));
                joined.iter().for_each(|machine| machine.start(&flags));
            }
            ("text", "orchestrator up --acme-email me@example.org") => {
                let nodes = cluster.kubectl("get pods -o jsonpath={.items[*].spec.nodeName}");
                assert!(joined.iter().all(|machine| nodes.contains(machine.name())), "{nodes}");
                // A node has no keys, so both the issuer and the client pass through it to the master.
                pebble.point(HOST, joined[1].address());
                terminal.configure_curl(&format!("cacert = {}", pebble.root().display()));
                terminal.configure_curl(&format!("resolve = {HOST}:443:{}", joined[1].address()));
                first.signal(nix::sys::signal::Signal::SIGINT);
                first.wait();
                let [directory, ca] = pebble.flags();
                first.start(&["--acme-email", "me@example.org", &directory, &ca]);
            }
            ("sh", commands) if commands.starts_with("orchestrator delete ") => {
                run_commands_in_prose(&page, &mut terminal);
                terminal.run(commands);
            }
            ("sh", commands) => terminal.run(commands),
            other => panic!("this test does not know the step {other:?}"),
        }
    }
    let count = |words| terminal.printed.matches(words).count();
    let greetings = ["Hello from my own image", "Hello from version 2", "still here"].map(count);
    assert_eq!(greetings, [4, 2, 1], "{}", terminal.printed);
    assert_eq!(pebble.count(super::ISSUED), 1);
}

/// Runs the commands that stand in sentences and tables. They need the whole application.
fn run_commands_in_prose(page: &str, terminal: &mut Terminal<'_>) {
    // An older pod may still be terminating.
    let why_newest_pod = "orchestrator why \
        $(orchestrator get pods --sort-by=.metadata.creationTimestamp -o name | tail -n 1)";
    let spans = page.split("```").step_by(2).flat_map(|prose| prose.split('`').skip(1).step_by(2));

    for command in spans.filter(|it| it.starts_with("orchestrator ") || it.starts_with("curl ")) {
        let (script, expected) = match command {
            // These spans refer to commands of the blocks.
            "orchestrator up" | "orchestrator token create" | "orchestrator down" => continue,
            "orchestrator dashboard" => {
                ("timeout 10 orchestrator dashboard || [ $? = 124 ]", "/#code=")
            }
            "orchestrator image pushed ls" => (command, "v2"),
            "orchestrator why pod/NAME" => (why_newest_pod, "site-"),
            "orchestrator why ingress/site" | "orchestrator why http://site.localhost/" => {
                (command, "default/site")
            }
            "orchestrator why ingress/public" => (command, "default/public"),
            "curl -H 'Host: site.localhost' http://127.0.0.1/" => (command, "Hello from version 2"),
            other => panic!("this test does not know the command {other:?}"),
        };
        let start = terminal.printed.len();
        terminal.run(script);
        let (_, printed) = terminal.printed.split_at(start);
        assert!(printed.contains(expected), "`{command}` has not printed {expected:?}:\n{printed}");
    }
}

/// The reader's second terminal, on the first machine.
struct Terminal<'a> {
    cluster: &'a Machines,
    top: PathBuf,
    home: PathBuf,
    printed: String,
}

impl<'a> Terminal<'a> {
    fn new(cluster: &'a Machines, top: PathBuf) -> Self {
        let home = cluster.dir().join("reader");
        fs::create_dir_all(home.join("bin")).expect("the folder is ours");
        symlink(tools::ours("orchestrator"), home.join("bin/orchestrator")).expect("it is new");
        // Podman keeps its images and its state in the test's folder.
        let dir = home.display();
        let storage =
            format!("[storage]\ndriver='vfs'\ngraphroot='{dir}/images'\nrunroot='{dir}/run'");
        let engine = format!(
            "[engine]\ntmp_dir='{dir}/tmp'\nlock_type='file'\nevents_logger='none'\n\
             cgroup_manager='cgroupfs'\n[network]\nnetwork_config_dir='{dir}/networks'"
        );
        fs::write(home.join("storage.conf"), storage).expect("the folder is ours");
        fs::write(home.join("containers.conf"), engine).expect("the folder is ours");
        // A reader types the next command after a Service has its endpoints; a script is there sooner.
        let curl = "fail\nsilent\nshow-error\nretry = 30\nretry-delay = 1\nretry-all-errors\n";
        fs::write(home.join(".curlrc"), curl).expect("the folder is ours");
        Self { cluster, top, home, printed: String::new() }
    }

    fn configure_curl(&self, line: &str) {
        let path = self.home.join(".curlrc");
        let before = fs::read_to_string(&path).expect("it was written");
        fs::write(path, format!("{before}{line}\n")).expect("the folder is ours");
    }

    fn run(&mut self, commands: &str) {
        let site = self.home.join("site");
        let mut bash = self.cluster.masters[0].command("env");
        bash.arg("-C").arg(if site.exists() { &site } else { &self.top });
        let home = self.home.display();
        bash.args([
            format!("HOME={home}"),
            format!("PATH={home}/bin:/usr/bin:/usr/sbin"),
            format!("KUBECONFIG={}", self.cluster.kubeconfig().display()),
            format!("CONTAINERS_CONF={home}/containers.conf"),
            format!("CONTAINERS_STORAGE_CONF={home}/storage.conf"),
        ]);
        bash.args(["timeout", "150", "bash", "-eo", "pipefail", "-c"]);
        let output = bash.arg(commands.replace("/tmp/site", "~/site")).output().expect("it starts");
        assert!(output.status.success(), "{commands}\nhas failed:\n{}", text(&output));
        self.printed += &text(&output);
    }
}
