//! The commands of a day's work, from `create` to `drain`, by `operations/transcript.txt`, which is
//! read when the test runs.
//!
//! ```text
//! $ COMMAND    runs in bash, with `k` for the program. Each line that follows is part of its output
//! ~ COMMAND    is repeated until that holds
//! % COMMAND    is for our program alone
//! [1]          the exit code, where it is not 0
//! ```
//!
//! Beside kubectl, each program has a namespace and a folder of its own, and their standard output,
//! standard error and exit codes must be the same, byte for byte. Neither finds a kubectl on its
//! `PATH`.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::Instant;

use tests::cluster::Cluster;
use tests::process::{PATIENCE, poll_interval};
use tests::tools;

/// The output of other releases differs in details.
const KUBECTL: &str = "kubectl-1.37";
/// Of one length, so that tables are aligned alike.
const NAMESPACES: [&str; 2] = ["ours-ns", "kube-ns"];

#[test]
fn each_command_does_its_work() {
    if tests::root("operations::each_command_does_its_work") {
        play("operations", &[tools::ours("orchestrator")]);
    }
}

#[test]
#[ignore = "suite newest-kubectl"]
fn each_command_prints_and_stores_what_kubectl_does() {
    const TEST: &str = "operations::each_command_prints_and_stores_what_kubectl_does";
    let Some(kubectl) = tools::theirs(KUBECTL) else {
        return tests::skip(TEST, "needs kubectl-1.37");
    };
    if tests::root(TEST) {
        play("operations-kubectl", &[tools::ours("orchestrator"), kubectl]);
    }
}

#[derive(Default)]
struct Step<'a> {
    prompt: &'a str,
    command: &'a str,
    expected: Vec<&'a str>,
    code: i32,
}

#[derive(Debug, PartialEq)]
struct Ended {
    code: Option<i32>,
    out: String,
    err: String,
}

/// The first program is ours.
fn play(name: &str, programs: &[PathBuf]) {
    // Cargo runs tests in their crate's folder.
    let sources = Path::new("cluster/observe/operations").canonicalize().expect("it is there");
    let transcript = fs::read_to_string(sources.join("transcript.txt")).expect("it is text");
    let cluster = Cluster::up(name);
    path_without_kubectl(cluster.dir());
    let mut failures = 0;
    for step in parse(&transcript) {
        let programs = if step.prompt == "%" { &programs[..1] } else { programs };
        let start = Instant::now();
        loop {
            let sides = programs.iter().zip(NAMESPACES);
            let ended =
                Vec::from_iter(sides.map(|side| run(&cluster, &sources, side, step.command)));
            if step.is_met_by(&ended[0]) && ended.iter().all(|other| *other == ended[0]) {
                break;
            }
            if step.prompt != "~" || start.elapsed() > PATIENCE {
                eprintln!(
                    "{} {}\nexpected {:?}: {ended:#?}",
                    step.prompt, step.command, step.expected
                );
                failures += 1;
                break;
            }
            std::thread::sleep(poll_interval(start));
        }
    }
    assert_eq!(failures, 0, "commands of the transcript have failed");
}

/// Makes `dir/bin`, which has this build's `orchestrator` and every program of `$PATH` but kubectl.
pub(super) fn path_without_kubectl(dir: &Path) -> PathBuf {
    let bin = dir.join("bin");
    fs::create_dir(&bin).expect("the folder is ours");
    symlink(tools::ours("orchestrator"), bin.join("orchestrator")).expect("the folder is new");
    let path = std::env::var_os("PATH").expect("there is a PATH");
    for program in std::env::split_paths(&path).flat_map(fs::read_dir).flatten().flatten() {
        if !program.file_name().to_string_lossy().starts_with("kubectl") {
            // Of two programs with one name the first stays.
            _ = symlink(program.path(), bin.join(program.file_name()));
        }
    }
    bin
}

fn parse(transcript: &str) -> Vec<Step<'_>> {
    let mut steps = Vec::new();
    for line in transcript.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if let Some((prompt @ ("$" | "~" | "%"), command)) = line.split_once(' ') {
            steps.push(Step { prompt, command, ..Step::default() });
            continue;
        }
        let step = steps.last_mut().expect("a command comes first");
        match line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')?.parse().ok()) {
            Some(code) => step.code = code,
            None => step.expected.push(line),
        }
    }
    assert!(!steps.is_empty(), "an empty transcript");
    steps
}

impl Step<'_> {
    fn is_met_by(&self, Ended { code, out, err }: &Ended) -> bool {
        *code == Some(self.code)
            && self.expected.iter().all(|it| out.contains(it) || err.contains(it))
    }
}

fn run(
    cluster: &Cluster,
    sources: &Path,
    (program, namespace): (&PathBuf, &str),
    line: &str,
) -> Ended {
    let folder = cluster.dir().join(namespace);
    fs::create_dir_all(&folder).expect("the folder is ours");
    let mut command = cluster.world.command("timeout");
    command.args(["90", "bash", "-c", &format!(". \"$SOURCES/prelude.sh\"\n{line}")]);
    command.current_dir(&folder).env("HOME", &folder).env("TMPDIR", &folder);
    command.env("KUBECONFIG", cluster.kubeconfig()).env("DATA", cluster.data_dir());
    command.env("PATH", cluster.dir().join("bin"));
    command.env("SOURCES", sources).env("PROGRAM", program).env("NS", namespace);
    let output = command.env_remove("KUBE_EDITOR").output().expect("bash starts");
    let text = |bytes: &[u8]| {
        let text = String::from_utf8_lossy(bytes);
        // client-go sometimes logs the end of a watch that it has cancelled itself.
        let lines = text.split_inclusive('\n').filter(|line| !line.contains("context canceled"));
        NAMESPACES.iter().fold(String::from_iter(lines), |text, name| text.replace(name, "NS"))
    };
    Ended { code: output.status.code(), out: text(&output.stdout), err: text(&output.stderr) }
}
