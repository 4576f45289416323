//! A binary says which release and which commit it is.

use std::process::Command;

use tests::tools;
use tests::world::run;

#[test]
fn the_version_names_a_commit_of_this_repository() {
    let [flag, command] =
        ["--version", "version"].map(|arg| run(Command::new(tools::ours("orchestrator")).arg(arg)));
    assert_eq!(flag, command);
    let commit = flag.strip_prefix(concat!("orchestrator ", env!("CARGO_PKG_VERSION"), " ("));
    let commit = commit.and_then(|rest| rest.strip_suffix(")\n")).expect(&flag);
    assert_eq!(run(Command::new("git").args(["cat-file", "-t", commit])), "commit\n");
}
