//! What many crates of the orchestrator need is written once. A second copy is known by its words.

use crate::{forbid, none, sources, uses};

/// What to use, the words of a copy, and the paths below `crates/` that may have them.
const RULES: &[(&str, &[&str], &[&str])] = &[
    ("base::file", &["fs::rename(", ".persist("], &["base/src/file.rs"]),
    (
        "base::backoff",
        &[
            "* 2).min(",
            "saturating_mul(2)",
            "saturating_mul(1 <<",
            "2_u32.pow(",
            "2u32.pow(",
            "saturating_pow(",
        ],
        &["base/src/backoff.rs"],
    ),
    (
        "base::duration",
        &[
            "fn parse_duration",
            "strip_suffix('d')",
            "\"ms\" =>",
            "parse::<SignedDuration>",
            "parse::<jiff::SignedDuration>",
        ],
        &["base/src/duration.rs"],
    ),
    ("base::size", &["\"MiB\"", "\"MB\""], &["base/src/size.rs"]),
    ("base::text", &["decode_utf16", "from_utf16", "encoding_rs"], &["base/src/text.rs"]),
    ("base::table", &["width$}"], &["base/src/table.rs"]),
    ("base::accept", &[".accept()"], &["base/src/accept.rs"]),
    ("hex", &["{byte:02x}", "{b:02x}"], &[]),
    ("parking_lot", &["PoisonError", ".lock().expect("], &[]),
    ("nftables", &["NFNL_SUBSYS_NFTABLES", "NFT_MSG_", "NetlinkNetFilter"], &["nftables/"]),
    (
        "controller-runtime",
        &["struct Reflector", "struct WorkQueue", "trait Controller"],
        &["controller-runtime/"],
    ),
    (
        "component-client or user-client",
        &["reqwest::", "kube::Client", "http1::handshake", "http2::handshake"],
        &["component-client/", "user-client/"],
    ),
    ("pod-health", &["\"CrashLoopBackOff\"", "\"ImagePullBackOff\""], &["pod-health/", "kubelet/"]),
    ("a field of the component's Config", &["fn run_with"], &[]),
    (
        "a typed error",
        &[
            "to_string().contains(\"",
            "to_string().starts_with(\"",
            "message.contains(\"",
            "message.starts_with(\"",
        ],
        &[],
    ),
];

#[test]
fn no_second_copy_comes_back() {
    let mut offences = Vec::new();
    for (remedy, words, owners) in RULES {
        let owners =
            Vec::from_iter(owners.iter().map(|path| format!("orchestrator/crates/{path}")));
        let owners = Vec::from_iter(owners.iter().map(String::as_str));
        for (path, text) in sources(&["orchestrator/crates/", "orchestrator/src/cli/"], &owners) {
            let places = uses(&path, &text, words);
            offences.extend(places.iter().map(|place| format!("{place}: use {remedy}")));
        }
    }
    none("this exists already", offences);
}

#[test]
fn each_component_is_started_in_one_place() {
    let components = "apiserver scheduler controllers kubelet proxy dns ingress cloud";
    let calls = Vec::from_iter(components.split(' ').map(|name| format!("{name}::run(")));
    let calls = Vec::from_iter(calls.iter().map(String::as_str));
    forbid(&calls, &["orchestrator/crates/up/"], &["orchestrator/crates/up/src/components/"]);
}
