//! What many crates need is written once. A second copy is known by its words.

use crate::{forbid, none, sources, uses};

const PRODUCTS: [&str; 6] = [
    "orchestrator/crates/",
    "orchestrator/src/cli/",
    "store/src/",
    "store/base/",
    "store/bucket/",
    "store/auth-crypto/",
];

/// What to use, the words of a copy, and the paths that may have them: in `store/`, or else below
/// `orchestrator/crates/`.
const RULES: &[(&str, &[&str], &[&str])] = &[
    (
        "base::file",
        &[
            "rename(&temporary",
            "rename(temporary",
            "rename(&partial",
            "rename(&part, &",
            "\"tmp\")",
            ".persist(",
        ],
        // The other reads etcd's files.
        &["store/base/src/file.rs", "store/src/image/etcd_log.rs"],
    ),
    (
        "base::backoff",
        &[
            "* 2).min(",
            "2 * backoff",
            "* 2).clamp(",
            "saturating_mul(1 <<",
            "2_u32.pow(",
            "2u32.pow(",
            "saturating_pow(",
        ],
        // The others multiply a size.
        &[
            "store/base/src/backoff.rs",
            "log-sink/src/outbox.rs",
            "store/src/machine/range.rs",
            "store/src/logging/file.rs",
        ],
    ),
    (
        "base::duration",
        &[
            "fn parse_duration",
            "m{seconds}",
            "strip_suffix('d')",
            "\"ms\" =>",
            "parse::<SignedDuration>",
            "parse::<jiff::SignedDuration>",
        ],
        &["store/base/src/duration.rs"],
    ),
    ("base::size", &["\"MiB\"", "\"MB\""], &["store/base/src/size.rs"]),
    ("base::text", &["decode_utf16", "from_utf16", "encoding_rs"], &["store/base/src/text.rs"]),
    ("base::table", &["width$}"], &["store/base/src/table.rs", "ctl/src/print/go.rs"]),
    (
        "base::accept",
        &["listener.accept()"],
        // The shim has no async runtime. The store hands its own kind of listener to the loop.
        &["store/base/src/accept.rs", "shim/", "store/src/socket.rs", "store/src/listen.rs"],
    ),
    (
        "base::accept",
        &[".accept().await", ".accept() =>"],
        &["store/base/src/accept.rs", "store/src/socket.rs"],
    ),
    ("hex", &["{byte:02x}", "{b:02x}"], &[]),
    (
        "parking_lot",
        &["PoisonError", ".lock().expect("],
        // Each says at its head why it needs the locks of std.
        &[
            "store/src/engine/shared.rs",
            "store/src/rpc/lease.rs",
            "store/src/rpc/watching.rs",
            "store/src/wal/log.rs",
            "store/src/wal/memory.rs",
            "store/src/wal/volatile.rs",
            "store/src/wal/writer.rs",
        ],
    ),
    ("nftables", &["NFNL_SUBSYS_NFTABLES", "NFT_MSG_", "NetlinkNetFilter"], &["nftables/"]),
    (
        "controller-runtime",
        &["struct Reflector", "struct WorkQueue"],
        &["controller-runtime/", "registry/src/cache/"],
    ),
    (
        "component-client or user-client",
        &["reqwest::", "kube::Client", "http1::handshake", "http2::handshake"],
        // The others speak other protocols, or with other servers than the API server.
        &[
            "component-client/",
            "user-client/",
            "acme/src/transport.rs",
            "apiserver/",
            "ctl/src/files.rs",
            "images/src/registry/",
            "ingress/src/upstream.rs",
            "log-sink/",
            "streams/src/spdy/client.rs",
            "tunnel/",
            "volume-client/",
            "store/bucket/src/s3/connector.rs",
            "store/src/rpc/peer/",
        ],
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
        // A shim of 0.1.0 sends only the text, and so does tonic.
        &["shim/src/protocol.rs", "store/src/rpc/status.rs"],
    ),
];

#[test]
fn no_second_copy_comes_back() {
    let mut offences = Vec::new();
    for (remedy, words, owners) in RULES {
        let owners = Vec::from_iter(owners.iter().map(|path| {
            if path.starts_with("store/") {
                (*path).to_owned()
            } else {
                format!("orchestrator/crates/{path}")
            }
        }));
        let owners = Vec::from_iter(owners.iter().map(String::as_str));
        for (path, text) in sources(&PRODUCTS, &owners) {
            let places = uses(&path, &text, words);
            offences.extend(places.iter().map(|place| format!("{place}: use {remedy}")));
        }
    }
    none("this exists already", offences);
}

#[test]
fn each_component_is_started_in_one_place() {
    let components = "apiserver scheduler controllers kubelet proxy dns ingress cloud";
    let calls = Vec::from_iter(components.split(' ').map(|name| format!("{name}::run")));
    let calls = Vec::from_iter(calls.iter().map(String::as_str));
    forbid(
        &calls,
        &["orchestrator/crates/cluster/up/"],
        &["orchestrator/crates/cluster/up/src/components/"],
    );
}

/// The errors of these parsers quote their input, which may be a credential.
#[test]
fn parsers_of_yaml_and_keys_redact_their_errors() {
    let parsers = [
        "serde_saphyr::from_",
        "serde_saphyr::with_",
        "PrivateKeyDer::from_pem",
        "Kubeconfig::read",
    ];
    // These drop the error, or read a text that the program itself has made.
    let exempt = [
        "acme/",
        "apiserver/src/body.rs",
        "ctl/src/create/data.rs",
        "federation/src/crds.rs",
        "ingress/",
        "pki/src/pinned.rs",
        "user-client/src/yaml.rs",
    ]
    .map(|path| format!("orchestrator/crates/{path}"));

    let mut files = sources(&["orchestrator/"], &exempt.each_ref().map(String::as_str));
    files.retain(|(_, text)| !text.contains("redact::"));
    none(
        "use `redact`",
        files.iter().flat_map(|(path, text)| uses(path, text, &parsers)).collect(),
    );
}
