//! The manual's walk-throughs for operators, as their pages have them, on one cluster that grows.
//!
//! A `console` block names the terminal in each prompt, as `m1$`, and shows what the command prints.
//! A `sh` block names its terminals in its first line, as `# On m2 and m3:`. Other blocks are not
//! run. `walk_throughs.sh` stands in for sudo, SSH, systemd and the install script.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Output;
use std::sync::Arc;

use tests::machines::{Machine, Machines};
use tests::process::eventually;
use tests::world::{World, run, text};
use tests::{s3, tools};

const TEST: &str = "walk_throughs::the_walk_throughs_work_as_their_pages_show";
const MANUAL: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../orchestrator/docs");
const STAND_INS: &str = include_str!("walk_throughs.sh");
const TERMINALS: [&str; 5] = ["m1", "m2", "m3", "laptop", "ann"];
/// The address that `machines.md` lets the masters share.
const VIRTUAL_IP: &str = "192.168.240.200";

#[test]
fn the_walk_throughs_work_as_their_pages_show() {
    if !tests::root(TEST) || !tests::installed(TEST, &["openssl"]) {
        return;
    }
    let Some(weed) = tools::theirs("weed") else { return tests::skip(TEST, "needs SeaweedFS") };
    let world = Arc::new(World::new("walk-throughs"));
    let bucket = tempfile::tempdir().expect("a temporary folder can be made");
    let _server = s3::start(&weed, &world, bucket.path());

    // Only its network is needed.
    let host = Machines::up_in(world, 1, 0, &[]);
    host.masters[0].kill();
    let mut reader = Reader::new(&host, &bucket.path().join("ca.pem"));

    for page in ["operations", "machines", "remote-kubectl", "access", "backups", "upgrade"] {
        let page = fs::read_to_string(format!("{MANUAL}/{page}.md")).expect("it is text");
        let steps = steps(&page);
        assert!(!steps.is_empty(), "no command is found in:\n{page}");
        for step in &steps {
            reader.follow(step);
        }
    }
}

/// Commands to type into one terminal.
struct Step<'a> {
    terminal: &'a str,
    commands: &'a str,
    /// The lines that the page shows as their output.
    shown: Vec<&'a str>,
}

fn steps(page: &str) -> Vec<Step<'_>> {
    let mut steps = Vec::new();
    for block in page.split("```").skip(1).step_by(2) {
        match block.split_once('\n').expect("a block has a language") {
            ("sh", commands) => steps.extend(script_steps(commands)),
            ("console", transcript) => steps.extend(transcript_steps(transcript)),
            _ => {}
        }
    }
    steps
}

fn script_steps(commands: &str) -> Vec<Step<'_>> {
    let heading = commands.lines().next().expect("a block has a line");
    let terminals = heading.split([' ', ',', ':']).filter(|word| TERMINALS.contains(word));
    let steps: Vec<_> =
        terminals.map(|terminal| Step { terminal, commands, shown: Vec::new() }).collect();
    assert!(!steps.is_empty(), "the first line names no terminal:\n{commands}");
    steps
}

fn transcript_steps(transcript: &str) -> Vec<Step<'_>> {
    let mut steps: Vec<Step<'_>> = Vec::new();
    for line in transcript.lines() {
        match line.split_once("$ ") {
            Some((terminal, commands)) if TERMINALS.contains(&terminal) => {
                steps.push(Step { terminal, commands, shown: Vec::new() });
            }
            _ => steps.last_mut().expect("a transcript begins with a prompt").shown.push(line),
        }
    }
    steps
}

impl Step<'_> {
    /// Whether the commands have ended as the page says, and have printed each line that it shows.
    fn is_met_by(&self, output: &Output) -> bool {
        let is_refusal = self.shown.iter().any(|line| *line == "no" || line.starts_with("Error"));
        if output.status.success() == is_refusal {
            return false;
        }

        // Rows may come in another order, but each printed line counts once.
        let printed = text(output);
        let mut printed: Vec<_> = printed.lines().map(stable_words).collect();
        for shown in self.shown.iter().filter(|line| !["", "…"].contains(&line.trim())) {
            let shown = stable_words(shown);
            let Some(index) = printed.iter().position(|line| *line == shown) else { return false };
            printed.swap_remove(index);
        }
        true
    }
}

/// Leaves out the words that differ from run to run: numbers, ids, times, paths and units of size.
fn stable_words(line: &str) -> Vec<&str> {
    let varies = |word: &str| {
        word.contains(|c: char| c.is_ascii_digit()) || word.starts_with('/') || word.ends_with("iB")
    };
    line.split_whitespace().filter(|word| !varies(word)).collect()
}

/// Someone who types the pages' commands. All terminals are in one folder, so no file must be sent.
struct Reader<'a> {
    home: &'a Path,
    masters: [Machine; 3],
    /// Has the terminals `laptop` and `ann`.
    laptop: Machine,
    /// What the pages say, and what it is here.
    placeholders: Vec<(&'static str, String)>,
    /// The `export` lines that each terminal has been given.
    exports: BTreeMap<String, String>,
}

impl<'a> Reader<'a> {
    fn new(host: &'a Machines, s3_ca: &Path) -> Self {
        let home = host.dir();
        let bin = home.join("bin");
        fs::create_dir(&bin).expect("the folder is ours");
        symlink(tools::ours("orchestrator"), bin.join("orchestrator")).expect("it is new");
        symlink(tools::required("kubectl"), bin.join("kubectl")).expect("it is new");

        let masters = ["m1", "m2", "m3"].map(|name| host.add(name));
        let laptop = host.add("laptop");
        let hosts = home.join("hosts");
        fs::write(&hosts, format!("{VIRTUAL_IP} cluster.example.org\n")).expect("it is new");
        run(laptop.command("mount").arg("--bind").arg(&hosts).arg("/etc/hosts"));

        let endpoint =
            format!("{}:8333\nbackup-s3-ca-file: {}", s3::HOST_OF_MACHINES, s3_ca.display());
        let placeholders = vec![
            ("https://192.168.240.3:6443", masters[0].url()),
            ("s3.example.org", endpoint),
            ("ACCESS_KEY", "access".to_owned()),
            ("SECRET_KEY", "secret".to_owned()),
        ];
        Self { home, masters, laptop, placeholders, exports: BTreeMap::new() }
    }

    fn follow(&mut self, step: &Step<'_>) {
        if step.commands.starts_with("export ") {
            let exports = self.exports.entry(step.terminal.to_owned()).or_default();
            exports.push_str(step.commands);
            exports.push('\n');
            return;
        }

        let mut output = self.type_into(step.terminal, step.commands);
        if !step.shown.is_empty() && !step.is_met_by(&output) {
            // A reader types the next command when the cluster has settled; a test is there sooner.
            let what = format!("`{}` prints what its page shows", step.commands);
            output = eventually(&what, || {
                eprintln!("`{}` has printed:\n{}", step.commands, text(&output));
                output = self.type_into(step.terminal, step.commands);
                step.is_met_by(&output).then(|| output.clone())
            });
        }
        assert!(step.is_met_by(&output), "{}\nhas failed:\n{}", step.commands, text(&output));

        if step.commands.contains(" token create") {
            let token = String::from_utf8_lossy(&output.stdout).trim().to_owned();
            self.placeholders.push(("TOKEN", token));
        }
    }

    fn type_into(&self, terminal: &str, commands: &str) -> Output {
        let master = self.masters.iter().find(|master| master.name() == terminal);

        // A machine's configuration and kubeconfig are beside its data. SSH leads to the first master.
        let data_dir = master.unwrap_or(&self.masters[0]).data_dir();
        let etc = data_dir.parent().expect("a machine has a folder").display().to_string();
        let mut commands = commands.replace("/etc/orchestrator", &etc);
        for (placeholder, value) in &self.placeholders {
            commands = commands.replace(*placeholder, value);
        }

        let home = self.home.display();
        let mut bash = master.unwrap_or(&self.laptop).command("env");
        bash.arg("-C").arg(self.home);
        bash.args([format!("HOME={home}"), format!("PATH={home}/bin:/usr/bin:/usr/sbin")]);
        if master.is_some() {
            bash.arg(format!("KUBECONFIG={etc}/kubeconfig"));
        }
        let exports = self.exports.get(terminal).map_or("", String::as_str);
        bash.args(["timeout", "120", "bash", "-eo", "pipefail", "-c"]);
        bash.arg(format!("{STAND_INS}{exports}{commands}")).output().expect("bash starts")
    }
}
