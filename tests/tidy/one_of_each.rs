//! What many crates need is written once.
//!
//! Where a copy must call a function that has few other callers, `.clippy.toml` disallows that
//! function. The rules here know a copy by words that its author cannot choose: a path of the
//! kernel, a text of a format, an item of another crate.

use crate::{forbid, none, sources, uses};

const PRODUCTS: [&str; 7] = [
    "orchestrator/crates/",
    "orchestrator/src/cli/",
    "store/src/",
    "store/crates/",
    "store/base/",
    "store/bucket/",
    "store/connection/",
];

/// What to use, the words of a copy, and the paths that may have them: in `store/`, or else below
/// `orchestrator/crates/`.
const RULES: &[(&str, &[&str], &[&str])] = &[
    (
        "base::duration",
        &["parse::<SignedDuration>", "parse::<jiff::SignedDuration>"],
        &["store/base/src/duration.rs"],
    ),
    ("base::size", &["\"MiB\"", "\"MB\""], &["store/base/src/size.rs"]),
    ("base::text", &["encoding_rs"], &["store/base/src/text.rs"]),
    (
        "base::accept",
        &[".accept().await", ".accept() =>"],
        // The store hands its own kind of listener to the loop.
        &["store/base/src/accept.rs", "store/crates/server/src/socket.rs"],
    ),
    (
        "streams::http1",
        &["conn::http1", "conn::auto", "conn::{"],
        // The hot paths have their own, and the store uses no crate of the orchestrator.
        &[
            "base/streams/src/http1.rs",
            "components/apiserver/src/listen.rs",
            "state/reverse-proxy/",
            "store/",
        ],
    ),
    ("metrics or base::prometheus", &["# HELP", "# TYPE"], &["store/base/src/prometheus.rs"]),
    ("linux::mountinfo", &["/mountinfo"], &["node/linux/src/mountinfo.rs"]),
    (
        "linux::nftables",
        &["NFNL_SUBSYS_NFTABLES", "NFT_MSG_", "NetlinkNetFilter"],
        &["node/linux/src/nftables/", "node/linux/build.rs"],
    ),
    (
        "parking_lot",
        &["PoisonError", ".lock().expect("],
        // Each says at its head why it needs the locks of std.
        &[
            "store/crates/engine/src/engine/shared.rs",
            "store/crates/server/src/rpc/lease.rs",
            "store/crates/server/src/rpc/watching.rs",
            "store/crates/engine/src/wal/log.rs",
            "store/crates/engine/src/wal/memory.rs",
            "store/crates/engine/src/wal/volatile.rs",
            "store/crates/engine/src/wal/writer.rs",
        ],
    ),
    (
        "component-client or user-client",
        &["reqwest::", "kube::Client", "http1::connect", "http1::handshake", "http2::handshake"],
        // The others speak other protocols, or with other servers than the API server.
        &[
            "clients/component-client/",
            "clients/user-client/",
            "addons/ingress/src/acme/transport.rs",
            "addons/volume-copies/src/client.rs",
            "base/streams/src/spdy/client.rs",
            "cli/ctl/src/files.rs",
            "components/apiserver/",
            "components/kubelet/src/probes/http.rs",
            "node/images/src/registry/",
            "node/pod-logs/src/sink/",
            "state/reverse-proxy/src/upstream/",
            "store/bucket/src/s3/connector.rs",
            "store/crates/server/src/rpc/peer/",
        ],
    ),
    (
        "pod-health",
        &["\"CrashLoopBackOff\"", "\"ImagePullBackOff\""],
        &["objects/pod-health/", "components/kubelet/"],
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
        "orchestrator/crates/addons/federation/src/crds.rs",
        "orchestrator/crates/addons/ingress/",
        "orchestrator/crates/base/pki/src/pinned.rs",
        "orchestrator/crates/cli/ctl/src/create/data.rs",
        "orchestrator/crates/clients/user-client/src/yaml.rs",
        "orchestrator/crates/components/apiserver/src/body.rs",
        "orchestrator/crates/state/reverse-proxy/src/tables/tls.rs",
        "store/crates/server/src/auth/keys.rs",
        "store/crates/server/src/tls/self_signed.rs",
    ];

    let mut files = sources(&["orchestrator/", "store/"], &exempt);
    // kube has its own version of the YAML parser, whose errors `invalid_at` describes.
    files.retain(|(_, text)| !text.contains("redact::") && !text.contains("invalid_at("));
    none(
        "use `redact`",
        files.iter().flat_map(|(path, text)| uses(path, text, &parsers)).collect(),
    );
}
