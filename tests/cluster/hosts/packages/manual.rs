//! Completion, as a real bash offers it, and the manual pages.

use std::process::Command;

use tests::tools;
use tests::world::run;

use super::read;

/// What bash offers for the last word of a line.
fn offers(line: &str) -> String {
    let name = line.split(' ').next().expect("a line has a first word");
    let script = r#"source <("$0" completion bash)
        COMP_WORDS=("$@") COMP_CWORD=$(($# - 1))
        "_$1" "$1" "${COMP_WORDS[-1]}" "${COMP_WORDS[-2]}"
        echo -n "${COMPREPLY[*]}""#;
    run(Command::new("bash").args(["-c", script]).arg(tools::ours(name)).args(line.split(' ')))
}

#[test]
fn bash_completes_commands_and_flags() {
    for (line, wanted) in [
        ("orchestrator service un", "uninstall"),
        ("orchestrator up --service-ci", "--service-cidr"),
        ("orchestrator completion f", "fish"),
        ("orchestrator shi", ""),
        ("store --listen-client-u", "--listen-client-urls"),
        ("store snapshot re", "restore"),
        ("store snapshot restore --skip-h", "--skip-hash-check"),
        ("store compl", "completion"),
    ] {
        assert_eq!(offers(line), wanted, "{line}");
    }
}

/// Goal: a page has every flag that `--help` explains. The store's are read from that text.
#[test]
fn pages_have_every_flag() {
    let dir = tempfile::tempdir().expect("a temporary folder can be made");
    for name in ["orchestrator", "store"] {
        run(Command::new(tools::ours(name)).arg("man").arg(dir.path()));
    }
    assert!(!dir.path().join("orchestrator-shim.1").exists());
    for command in ["orchestrator up", "store", "store import", "store snapshot restore"] {
        let words = Vec::from_iter(command.split(' '));
        let help = run(Command::new(tools::ours(words[0])).args(&words[1..]).arg("--help"));
        let help = help.split("without effect:").next().expect("a text has a first part");
        let page = read(dir.path().join(format!("{}.1", words.join("-")))).replace("\\-", "-");
        let flags = help.lines().filter_map(|line| line.trim_start().split([' ', '[']).next());
        let flags = Vec::from_iter(flags.filter(|word| word.starts_with("--")));
        assert!(flags.len() > 3, "{help}");
        for flag in flags {
            assert!(page.contains(flag), "the page of `{command}` lacks {flag}");
        }
    }
    let page = read(dir.path().join("store-snapshot-restore.1"));
    assert!(page.contains("0 waits for ever [default: 10s]"), "a wrapped text is whole: {page}");
}
