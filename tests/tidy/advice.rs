//! The commands that our messages suggest are built by the crate `advice`.

use crate::{code, ending_in, none, read, some, sources};

const PRODUCT: [&str; 2] = ["orchestrator/crates/", "orchestrator/src/"];
const EXEMPT: [&str; 6] = [
    "orchestrator/crates/base/advice/",
    // Help, and our names for the commands of k3s. No flag has been read when they are printed.
    "orchestrator/src/cli/grammar.rs",
    "orchestrator/src/cli/help/",
    "orchestrator/src/cli/k3s.rs",
    // Tests.
    "orchestrator/src/cli/named_commands.rs",
    "orchestrator/src/cli/released_words.rs",
];

/// How a command begins in a message.
const BEGINNINGS: [&str; 8] = [
    "| orchestrator ",
    "&& orchestrator ",
    "run orchestrator ",
    "`orchestrator ",
    "\"orchestrator ",
    ": orchestrator ",
    "  orchestrator ",
    "sudo orchestrator ",
];

/// Texts that show a syntax, or name a program or a format. Nobody is told to run them.
const MENTIONS: [&str; 19] = [
    "concat!(\"orchestrator \", env!",
    "of `orchestrator up`",
    "as `orchestrator status` lists",
    "`orchestrator compile` shows",
    "Is `orchestrator dashboard` running",
    "Written by `orchestrator ",
    "usage: orchestrator shim",
    " --help`",
    "as in `orchestrator ",
    "e.g. `orchestrator ",
    "for generateName use `orchestrator create`",
    "a file of `orchestrator snapshot save`",
    "`orchestrator federation agent` reports",
    "`orchestrator up` runs",
    "`orchestrator up` has not run",
    "`orchestrator up` (process",
    "\"orchestrator {version}",
    "\"orchestrator data ",
    "\"orchestrator master{kind}",
];

/// The numbers of the lines that spell a command out. Comments and the examples of `--help` may.
fn hand_built(text: &str) -> Vec<usize> {
    let mut found = Vec::new();
    let mut is_help = false;
    for (number, line) in code(text) {
        is_help |= line.contains("EXAMPLES: &str") || line.contains("HELP: &str");
        let has = |parts: &[&str]| parts.iter().any(|part| line.contains(*part));
        let is_comment = ["//", "/*", "* "].iter().any(|mark| line.trim().starts_with(mark));
        if has(&BEGINNINGS) && !has(&MENTIONS) && !is_help && !is_comment {
            found.push(number);
        }
        is_help &= !line.ends_with("\";");
    }
    found
}

#[test]
fn printed_commands_are_built_by_advice() {
    let sample =
        "const EXAMPLES: &str = \"\n  orchestrator down\";\nf(\"run `orchestrator down`\")";
    assert_eq!(hand_built(sample), [3]);

    let mut scripts = ending_in(".js");
    scripts.retain(|(path, _)| path.starts_with("orchestrator/crates"));
    let mut offences = Vec::new();
    for (path, text) in [sources(&PRODUCT, &EXEMPT), scripts].concat() {
        offences.extend(hand_built(&text).iter().map(|line| format!("{}:{line}", path.display())));
    }
    none("use advice::command!, or another macro of that crate", offences);
}

#[test]
fn clients_recognise_each_command_that_servers_suggest() {
    let listed = read("orchestrator/crates/base/advice/src/relayed.rs".as_ref());
    let sources = sources(&PRODUCT, &EXEMPT);
    let calls = sources.iter().flat_map(|(_, text)| text.split("for_client!(").skip(1));
    let templates = calls.filter_map(|call| call.split('"').nth(1));

    let mut unlisted = some("template", templates.map(|template| format!("{template:?}")));
    unlisted.retain(|template| !listed.contains(template));
    none("list the template in advice's relayed.rs", unlisted);
}
