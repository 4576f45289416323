//! Real clients of the Kubernetes API on a whole cluster, by the transcripts in
//! `tests/clients/kubernetes/`, which are read when the test runs.
//!
//! ```text
//! $ COMMAND          runs in bash; what follows is all that it prints, on both streams
//! ~ COMMAND          is repeated until it prints that
//! 1.20+ $ COMMAND    only with this kubectl or a later one
//! $ restart          kills the orchestrator and starts it again; `$ purge` takes the cluster down
//! [1]                as the last line: the exit code, where it is not 0
//! ```
//!
//! `...` stands for any text, and white space of any length is alike. Commands run in a folder of their
//! own with the functions of `prelude.sh`; `$SOURCES` names the transcripts' folder and `$CLIENT` the tool.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use tests::cluster::Cluster;
use tests::tools;
use tests::world::text;

/// For one command, and for its repetitions.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Later failures mostly follow from these.
const FAILURES_MAX: usize = 8;

#[test]
#[ignore = "suite old-clients"]
fn oldest_kubectl() {
    play("kubectl", "kubectl-1.17");
}

/// It has every command, but still streams over SPDY and asks for the beta of aggregated discovery.
#[test]
fn older_kubectl() {
    play("kubectl", "kubectl-1.29");
}

#[test]
#[ignore = "suite newest-kubectl"]
fn newest_kubectl() {
    play("kubectl", "kubectl-1.37");
}

#[test]
#[ignore = "suite old-clients"]
fn helm_3() {
    play("helm", "helm-3");
}

#[test]
fn helm_4() {
    play("helm", "helm-4");
}

#[test]
#[ignore = "suite kubernetes-clients"]
fn python() {
    play("python", "kube-python");
}

#[test]
#[ignore = "suite kubernetes-clients"]
fn node() {
    play("node", "kube-node");
}

#[test]
#[ignore = "suite kubernetes-clients"]
fn rust() {
    play("rust", "kube-rust");
}

#[test]
#[ignore = "suite kubernetes-clients"]
fn controller_runtime() {
    play("operator", "kube-operator");
}

#[test]
fn pods() {
    play("pods", "kubectl");
}

#[test]
fn autoscaling() {
    play("autoscaling", "kubectl");
}

#[test]
fn controllers() {
    play("controllers", "kubectl");
}

#[test]
fn csi() {
    play("csi", "csi-driver");
}

fn play(transcript: &str, tool: &str) {
    let name = format!("transcripts::{tool}");
    let Some(client) = tools::theirs(tool) else {
        return tests::skip(&name, &format!("needs {tool}"));
    };
    if !tests::root(&name) {
        return;
    }
    // Cargo runs tests in their crate's folder.
    let sources = Path::new("clients/kubernetes").canonicalize().expect("the transcripts' folder");
    let script = std::fs::read_to_string(sources.join(format!("{transcript}.txt"))).expect("reads");
    let kubectl = if transcript == "kubectl" { client.clone() } else { tools::required("kubectl") };
    let mut shell =
        Shell { cluster: Cluster::up(&format!("{transcript}-{tool}")), sources, kubectl, client };
    let image = crate::streams::busybox(shell.cluster.dir());
    let import = shell.cluster.orchestrator(&["image", "import", &image.to_string_lossy()]);
    assert!(import.status.success(), "{}", text(&import));
    let minor: u32 = shell.run("kubectl_minor").0.trim().parse().expect("kubectl has a version");
    let steps = parse(&script).into_iter().filter(|step| step.since <= minor);
    let failures = steps.filter(|step| !shell.passes(step)).take(FAILURES_MAX).count();
    assert_eq!(failures, 0, "commands of {transcript}.txt have failed with {tool}");
    shell.cluster.purge();
}

#[derive(Default)]
struct Step<'a> {
    command: &'a str,
    repeated: bool,
    /// The minor version of kubectl.
    since: u32,
    output: String,
    code: i32,
}

fn parse(script: &str) -> Vec<Step<'_>> {
    let mut steps = Vec::new();
    for line in script.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (since, rest) =
            line.strip_prefix("1.").and_then(|rest| rest.split_once("+ ")).unwrap_or(("0", line));
        if let Some((prompt @ ("$" | "~"), command)) = rest.split_once(' ') {
            let since = since.parse().expect("a minor version");
            steps.push(Step { command, repeated: prompt == "~", since, ..Step::default() });
            continue;
        }
        let step = steps.last_mut().expect("a command comes first");
        match line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')?.parse().ok()) {
            Some(code) => step.code = code,
            None => step.output.extend([line, "\n"]),
        }
    }
    assert!(!steps.is_empty(), "an empty transcript");
    steps
}

struct Shell {
    cluster: Cluster,
    sources: PathBuf,
    kubectl: PathBuf,
    client: PathBuf,
}

impl Shell {
    fn run(&self, line: &str) -> (String, Option<i32>) {
        let (mut command, dir) = (self.cluster.world.command("timeout"), self.cluster.dir());
        command.arg(TIMEOUT.as_secs().to_string());
        command.args(["bash", "-c", &format!(". \"$SOURCES/prelude.sh\"\n{line}")]);
        command.current_dir(dir).env("HOME", dir).env("KUBECONFIG", dir.join("kubeconfig"));
        command.envs([
            ("SOURCES", &self.sources),
            ("KUBECTL", &self.kubectl),
            ("CLIENT", &self.client),
        ]);
        let output = command.output().expect("bash starts");
        (without_cancelled_watches(&text(&output)), output.status.code())
    }

    fn passes(&mut self, step: &Step<'_>) -> bool {
        match step.command {
            "restart" => {
                self.cluster.process.kill();
                self.cluster.up_again();
            }
            "purge" => drop(self.cluster.purge()),
            _ => return self.prints(step),
        }
        true
    }

    fn prints(&self, step: &Step<'_>) -> bool {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let (output, code) = self.run(step.command);
            if code == Some(step.code) && fits(&step.output, &output) {
                return true;
            }
            if !step.repeated || Instant::now() > deadline {
                eprintln!(
                    "$ {}\n{}[{}], but got:\n{output}[{code:?}]\n",
                    step.command, step.output, step.code
                );
                return false;
            }
            std::thread::sleep(Duration::from_millis(200));
        }
    }
}

/// A Go client that ends its own watch, as after `--wait`, sometimes logs that as an error: client-go
/// chooses at random between the stop signal and the failed read. It also logs a watch that it has
/// cancelled before the response, because the list already showed what it waited for.
fn without_cancelled_watches(output: &str) -> String {
    const CANCELLED: &str = "unable to decode an event from the watch stream: context canceled";
    let is_cancelled = |line: &str| {
        line.contains(CANCELLED)
            || (line.contains("\"Failed to watch\"") && line.contains("context canceled"))
    };
    output.split_inclusive('\n').filter(|line| !is_cancelled(line)).collect()
}

fn fits(pattern: &str, output: &str) -> bool {
    let [pattern, output] =
        [pattern, output].map(|text| text.split_whitespace().collect::<Vec<_>>().join(" "));
    let parts: Vec<_> = pattern.split("...").map(str::trim).collect();
    let [first, middle @ .., last] = &parts[..] else { return pattern == output };
    let rest = output.strip_prefix(first).and_then(|rest| rest.strip_suffix(last));
    rest.and_then(|rest| middle.iter().try_fold(rest, |rest, part| Some(rest.split_once(part)?.1)))
        .is_some()
}

#[test]
fn a_pattern_covers_the_whole_output_in_order() {
    assert!(fits("a b\n", "a   b") && fits("a ... c ...", "a\nb\nc") && fits("", "\n"));
    for pattern in ["", "a", "b ...", "... b", "... c ... b ...", "a b ... b c"] {
        assert!(!fits(pattern, "a b c"), "{pattern}");
    }
}
