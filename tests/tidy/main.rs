//! The repository checks itself: what the architecture says is absent is looked for.

mod advice;
mod exports;
mod folders;
mod one_of_each;
mod reverse_proxy;

use std::fs;
use std::path::{Path, PathBuf};

/// The sources of the store, without the crates that it shares with the orchestrator.
const STORE: &[&str] = &["store/src/", "store/crates/"];

/// Every tracked file of the repository, relative to its top.
fn files() -> Vec<PathBuf> {
    let output = std::process::Command::new("git")
        .args(["ls-files"])
        .current_dir(top())
        .output()
        .expect("git lists the files");
    assert!(output.status.success(), "git ls-files failed");
    let text = String::from_utf8(output.stdout).expect("file names are text");
    let exists = |path: &PathBuf| top().join(path).exists();
    some("tracked file", text.lines().map(PathBuf::from).filter(exists))
}

/// Collects what a rule is to look at. A rule that looks at nothing would pass whatever the code does.
#[track_caller]
fn some<T>(what: &str, items: impl IntoIterator<Item = T>) -> Vec<T> {
    let items = Vec::from_iter(items);
    assert!(!items.is_empty(), "no {what} was found: update the rule");
    items
}

/// The tracked files whose names end so, with their texts.
fn ending_in(suffix: &str) -> Vec<(PathBuf, String)> {
    let paths = files().into_iter().filter(|path| path.to_string_lossy().ends_with(suffix));
    some(suffix, paths.map(|path| (path.clone(), read(&path))))
}

fn top() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the crate lies in the repository")
}

fn read(path: &Path) -> String {
    fs::read_to_string(top().join(path))
        .unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn rust() -> Vec<(PathBuf, String)> {
    ending_in(".rs")
}

/// The Rust files, without those of tests, whose paths start with one of `within` and with none of
/// `except`. Each of these prefixes must match a file, so a rule fails when its files move.
fn sources(within: &[&str], except: &[&str]) -> Vec<(PathBuf, String)> {
    let is_test = |path: &Path| {
        path.iter().any(|part| part == "tests" || part.to_string_lossy().ends_with("tests.rs"))
    };
    let below = |path: &Path, prefix: &str| path.to_string_lossy().starts_with(prefix);
    let mut files = rust();
    files.retain(|(path, _)| !is_test(path));
    for prefix in within.iter().chain(except) {
        some(prefix, files.iter().filter(|(path, _)| below(path, prefix)));
    }
    let any = |prefixes: &[&str], path: &Path| prefixes.iter().any(|prefix| below(path, prefix));
    files.retain(|(path, _)| any(within, path) && !any(except, path));
    some("file outside the exceptions", files)
}

/// Fails if the code of these [`sources`] has one of `words`.
#[track_caller]
fn forbid(words: &[&str], within: &[&str], except: &[&str]) {
    let sources = sources(within, except);
    let offences = sources.iter().flat_map(|(path, text)| uses(path, text, words));
    none(&format!("not allowed in {within:?}, except in {except:?}"), offences.collect());
}

/// Fails with every offence at once.
#[track_caller]
fn none(rule: &str, offences: Vec<String>) {
    assert!(offences.is_empty(), "{rule}:\n  {}", offences.join("\n  "));
}

/// The numbered lines of `text` that are built without tests: all but the items marked
/// `#[cfg(test)]`, which end where rustfmt puts their last line, as far to the right as the mark.
fn code(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut skipped: Option<usize> = None;
    (1..).zip(text.lines()).filter(move |(_, line)| {
        let (trimmed, indent) = (line.trim(), line.len() - line.trim_start().len());
        if let Some(mark) = skipped {
            let is_item = !trimmed.starts_with("#[") && !trimmed.starts_with("//");
            if is_item && indent == mark && trimmed.ends_with([';', ',', '}']) {
                skipped = None;
            }
            return false;
        }
        if trimmed == "#[cfg(test)]" {
            skipped = Some(indent);
        }
        skipped.is_none()
    })
}

/// Lines of `text` outside its tests and its comments that hold one of `words`.
fn uses(path: &Path, text: &str, words: &[&str]) -> Vec<String> {
    code(text)
        .filter(|(_, line)| !line.trim_start().starts_with("//"))
        .filter_map(|(n, line)| {
            let word = words.iter().find(|word| line.contains(**word))?;
            Some(format!("{}:{n}: {word}", path.display()))
        })
        .collect()
}

#[test]
fn only_test_items_are_left_out() {
    let text = "use a;\n#[cfg(test)]\nuse b;\nfn c() {\n    #[cfg(test)]\n    d();\n    e();\n}\n\
                #[cfg(test)]\n#[path = \"f.rs\"]\nmod f {\n    fn g() {\n    }\n}\nfn h() {}\n";
    let left: Vec<&str> = code(text).map(|(_, line)| line.trim()).collect();
    assert_eq!(left, ["use a;", "fn c() {", "e();", "}", "fn h() {}"]);
    assert_eq!(uses(Path::new("x"), text, &["h()"]), ["x:15: h()"]);
}

#[test]
fn every_rust_file_opens_with_what_it_is_about() {
    let silent = rust().into_iter().filter(|(_, text)| !text.starts_with("//!"));
    none(
        "begin the file with a //! comment",
        silent.map(|(p, _)| p.display().to_string()).collect(),
    );
}

#[test]
fn nothing_is_left_unfinished() {
    // Spelled in two halves, so that this file does not offend against itself.
    let marks =
        [("TO", "DO"), ("FIX", "ME"), ("to", "do!("), ("unimple", "mented!("), ("db", "g!(")];
    let marks: Vec<String> = marks.iter().map(|(a, b)| format!("{a}{b}")).collect();
    let mut offences = Vec::new();
    for (path, text) in rust() {
        for (n, line) in text.lines().enumerate() {
            if marks.iter().any(|mark| line.contains(mark.as_str())) {
                offences.push(format!("{}:{}", path.display(), n + 1));
            }
        }
    }
    none("finish it, or file an issue", offences);
}

#[test]
#[should_panic(expected = "no store/src/moved/ was found")]
fn a_rule_about_files_that_are_gone_fails() {
    forbid(&["anything"], &["store/src/", "store/src/moved/"], &[]);
}

#[test]
#[should_panic(expected = "store/crates/server/src/tasks.rs:")]
fn a_forbidden_word_is_found() {
    forbid(&[".spawn("], &["store/crates/server/src/tasks.rs"], &[]);
}

/// Whether a module calls itself pure: its opening comment has the word "Pure", or it is a `plan`.
fn is_marked_pure(path: &Path, text: &str) -> bool {
    let header = text.lines().take_while(|line| line.starts_with("//!"));
    let mut words = header.flat_map(|line| line.split(|c: char| !c.is_alphanumeric()));
    path.ends_with("plan.rs") || path.ends_with("plan/mod.rs") || words.any(|word| word == "Pure")
}

/// The path prefixes of the pure modules below `root`. A mark holds for submodules too.
fn pure_modules(root: &str) -> Vec<String> {
    let marked =
        sources(&[root], &[]).into_iter().filter(|(path, text)| is_marked_pure(path, text));
    let prefixes = marked.flat_map(|(path, _)| {
        let is_root = path.ends_with("mod.rs") || path.ends_with("lib.rs");
        let folder =
            if is_root { path.with_file_name("") } else { path.with_extension("").join("") };
        [path, folder].map(|prefix| prefix.display().to_string())
    });
    let files = sources(&[root], &[]);
    let has_code = |prefix: &String| files.iter().any(|(path, _)| path.starts_with(prefix));
    some("pure module", prefixes.filter(has_code))
}

#[test]
fn a_pure_module_is_found_by_its_opening_comment_or_its_name() {
    let is_marked = |path, text| is_marked_pure(Path::new(path), text);
    assert!(is_marked("a.rs", "//! Decides.\n//! *Pure.*\n") && is_marked("a/plan.rs", "//! A.\n"));
    assert!(!is_marked("a.rs", "//! Runs the pure `plan`.\n\n/// Pure.\nfn f() {}\n"));
    let found = pure_modules("store/crates/");
    for prefix in [
        "store/crates/engine/src/machine/",
        "store/crates/engine/src/command.rs",
        "store/crates/engine/src/command/",
    ] {
        assert!(found.iter().any(|found| found == prefix), "{prefix} is not in {found:?}");
    }
}

#[test]
fn pure_folders_touch_neither_clock_nor_chance_nor_world() {
    const WORLD: &[&str] = &[
        "async fn",
        ".await",
        "tokio::",
        "TcpStream",
        "TcpListener",
        "std::fs",
        "std::thread",
        "Instant::now",
        "Timestamp::now",
        "SystemTime",
        "rand::",
        "redb::",
        "tonic::",
        "Uuid::new",
    ];
    let [node, crates, base, orchestrator] =
        ["store/src/", "store/crates/", "store/base/", "orchestrator/"].map(pure_modules);
    let store: Vec<&str> = node.iter().chain(&crates).map(String::as_str).collect();
    let orchestrator = Vec::from_iter(orchestrator.iter().chain(&base).map(String::as_str));
    forbid(WORLD, &[&store[..], &orchestrator].concat(), &[]);
    // A result that every replica must compute alike may not depend on the order of a hash map.
    forbid(
        &["HashMap", "HashSet"],
        &[
            &store[..],
            &["orchestrator/crates/objects/api/src/", "orchestrator/crates/base/object-model/src/"],
        ]
        .concat(),
        &[],
    );
}

#[test]
fn the_store_takes_time_and_chance_from_one_place() {
    // A test can stop and move tokio's clock, and not the standard library's. Log lines are for people.
    let exempt = &["store/src/logging/", "store/crates/engine/examples/"];
    forbid(&["std::time::Instant", "SystemTime"], STORE, exempt);
    let imports_instant = sources(STORE, exempt).into_iter().filter(|(_, text)| {
        let code: String = code(text).map(|(_, line)| line).collect();
        let mut imports = code.split(';').filter_map(|item| item.split_once("use std::"));
        imports.any(|(_, names)| names.contains("Instant"))
    });
    none("use tokio's Instant", imports_instant.map(|(p, _)| p.display().to_string()).collect());
    forbid(&["rand::"], STORE, &["store/crates/engine/src/random.rs"]);
    // The jitter of `base` does not come from there.
    forbid(&["backoff::jitter", ".next_delay()", "backoff.wait()"], STORE, &[]);
}

/// The modules of the store's crates that have layers, from the top down. The compiler keeps the
/// order of the crates.
const STORE_LAYERS: [(&str, &[&str]); 4] = [
    (
        "store/src/",
        &["main allocator manual notify released", "node", "cluster", "changes compactor logging"],
    ),
    ("store/crates/tools/src/", &["offline", "backup", "alarms"]),
    (
        "store/crates/server/src/",
        &[
            "listen pings metered",
            "rpc http metrics released",
            "auth tls socket ids slow",
            "watch lessor tasks",
        ],
    ),
    (
        "store/crates/engine/src/",
        &[
            "engine",
            "wal",
            "machine",
            "command fault",
            "limits logging remedy random histogram varint",
        ],
    ),
];

#[test]
fn modules_of_the_store_use_only_lower_layers() {
    let mut offences = Vec::new();
    let mut arrows = Vec::new();
    for (root, layers) in STORE_LAYERS {
        let layer =
            |module: &str| layers.iter().position(|row| row.split(' ').any(|m| m == module));
        for (path, text) in sources(&[root], &[&format!("{root}lib.rs")]) {
            let module = path.strip_prefix(root).expect("it is below").iter().next();
            let module = module.expect("a file has a name").to_string_lossy().replace(".rs", "");
            let own = layer(&module).unwrap_or_else(|| panic!("STORE_LAYERS lacks {module}"));

            let lines = code(&text).map(|(_, line)| line.split("//").next().unwrap_or(line));
            for used in lines.collect::<String>().split("crate::").skip(1).flat_map(first_segments)
            {
                arrows.extend(layer(used));
                if layer(used).is_some_and(|other| other < own) {
                    offences.push(format!("{} uses {used}", path.display()));
                }
            }
        }
    }
    some("import", arrows);
    none("a module uses only its own layer and lower ones", offences);
}

/// `a` of a text that begins `a::b`, and `a` and `c` of one that begins `{a::{b, d}, c}`.
fn first_segments(path: &str) -> Vec<&str> {
    let mut starts = vec![if path.starts_with('{') { 1 } else { 0 }];
    let mut depth = 0;
    for (at, c) in path.char_indices() {
        depth += i32::from(c == '{') - i32::from(c == '}');
        match (depth, c) {
            (0, _) => break,
            (1, ',') => starts.push(at + 1),
            _ => {}
        }
    }
    let word = |at: usize| {
        path[at..].trim_start().split(|c: char| !c.is_alphanumeric() && c != '_').next()
    };
    starts.into_iter().filter_map(word).collect()
}

#[test]
fn a_grouped_import_names_each_of_its_modules() {
    assert_eq!(first_segments("a::{b, c};"), ["a"]);
    assert_eq!(first_segments("{a::{b, d}, c}; e, f"), ["a", "c"]);
}

const STATUS_CONSTRUCTORS: &str = "new with_details with_metadata ok cancelled unknown \
    invalid_argument deadline_exceeded not_found already_exists permission_denied \
    resource_exhausted failed_precondition aborted out_of_range unimplemented internal unavailable \
    data_loss unauthenticated";

#[test]
fn words_of_the_wire_stay_at_the_edge() {
    forbid(&["\"etcdserver: "], STORE, &["store/crates/server/src/rpc/status.rs"]);
    let rpc = "store/crates/server/src/rpc/";
    let constructors = STATUS_CONSTRUCTORS.split(' ').map(|name| format!("Status::{name}("));
    let constructors = Vec::from_iter(constructors);
    let constructors = Vec::from_iter(constructors.iter().map(String::as_str));
    forbid(&constructors, STORE, &["store/crates/server/src/rpc/status.rs"]);
    forbid(&[" proto::", "(proto::", "<proto::"], STORE, &[rpc]);
    forbid(
        &["prost"],
        STORE,
        &[
            rpc,
            "store/crates/etcd-files/src/wire.rs",
            "store/crates/engine/src/engine/checkpoint_state.rs",
            "store/crates/engine/src/engine/writer.rs",
            "store/crates/engine/src/engine/index/mod.rs",
            "store/crates/engine/src/engine/history/file.rs",
            "store/crates/engine/src/engine/transfer/",
        ],
    );
    forbid(
        &["redb"],
        STORE,
        &["store/crates/engine/src/engine/", "store/crates/engine/src/fault.rs"],
    );
    // The log's filter names openraft to quieten it.
    forbid(&["openraft"], STORE, &["store/crates/raft/src/", "store/src/logging/"]);
    let keys = [
        "orchestrator/crates/state/registry/src/key.rs",
        // It has a JSON pointer into containerd's configuration that looks like a key.
        "orchestrator/crates/node/container-runtime/src/cri/info.rs",
    ];
    forbid(&["\"/registry/", "\"/orchestrator/index"], &["orchestrator/"], &keys);
}

/// What differs between kinds is a method of their strategy, or a plugin of admission.
#[test]
fn the_generic_write_names_no_kind() {
    let modules = "allocate commit convert create delete leases normalize ownership write written";
    let path = |module| format!("orchestrator/crates/state/registry/src/{module}.rs");
    let paths: Vec<String> = modules.split(' ').map(path).collect();
    let paths: Vec<&str> = paths.iter().map(String::as_str).collect();
    let words = [
        "kinds::",
        "kinds as ",
        ".kind == \"",
        ".kind != \"",
        ".group ==",
        ".group !=",
        ".plural ==",
        ".plural !=",
    ];

    let mut offences = Vec::new();
    for (path, text) in sources(&paths, &[]) {
        // This module has what all custom resources share.
        let text = text.replace("kinds::custom::", "");
        offences.extend(uses(&path, &text, &words));
    }
    none("ask the kind's strategy", offences);
}

#[test]
fn nothing_is_unbounded_or_detached() {
    let products = &[
        "store/src/",
        "store/crates/",
        "store/base/",
        "store/connection/",
        "orchestrator/src/",
        "orchestrator/crates/",
    ];
    forbid(&["unbounded_channel", "mpsc::unbounded"], products, &[]);
    // The Raft thread has a runtime of its own, which ends these tasks.
    let owners = &[
        "store/crates/server/src/tasks.rs",
        "store/crates/raft/src/run.rs",
        "store/crates/raft/src/forward.rs",
    ];
    forbid(&["tokio::spawn(", "task::spawn(", "spawn_local("], products, owners);
    forbid(&["JoinSet", "tracker.spawn("], STORE, owners);
}

#[test]
fn only_the_engine_waits_for_the_state_machine() {
    // `Member::attached_keys` waits on a blocking thread.
    let waiting = [".with_leases(", "reader.copy_lease(", "reader.lease(", "reader().lease("];
    forbid(&waiting, STORE, &["store/crates/server/src/rpc/lease.rs"]);
    assert!(
        read(Path::new("store/crates/server/src/listen.rs"))
            .contains("forbid_waiting_for_apply();")
    );
}

#[test]
fn the_shim_has_no_thread_and_alone_makes_containers() {
    let shim = &["orchestrator/crates/node/shim/src/"];
    forbid(&["thread::spawn", "thread::scope", "thread::Builder", "runtime::Builder"], shim, &[]);
    forbid(&["ContainerBuilder"], &["orchestrator/"], shim);
}

#[test]
fn only_named_files_run_programs() {
    let runners = [
        "orchestrator/crates/node/shim/src/",
        "orchestrator/crates/node/pod-network/src/programs.rs",
        "orchestrator/crates/node/node-host/src/cgroup/systemd.rs",
        "orchestrator/crates/node/pod-volumes/src/nfs.rs",
        "orchestrator/crates/node/pod-volumes/src/local_path/image.rs",
        "orchestrator/crates/node/images/src/registry/providers/mod.rs",
        "orchestrator/crates/cli/image-push/src/source.rs",
        "orchestrator/crates/node/container-runtime/src/apparmor.rs",
        "orchestrator/crates/addons/manifests/src/jsonnet.rs",
        "orchestrator/crates/cluster/local-cluster/src/machine.rs",
        "orchestrator/crates/cluster/rootless/src/enter.rs",
        "orchestrator/crates/cluster/rootless/src/id_map.rs",
        "orchestrator/crates/cluster/rootless/src/launch.rs",
        "orchestrator/crates/cluster/rootless/src/reaper.rs",
        "orchestrator/crates/cluster/rootless/src/scope.rs",
        "orchestrator/crates/cluster/host/src/signals.rs",
        "orchestrator/crates/cli/dashboard/src/browser.rs",
        "orchestrator/crates/cli/ctl/src/diff.rs",
        "orchestrator/crates/cli/ctl/src/edit.rs",
        "orchestrator/crates/cli/ctl/src/files/kustomize.rs",
        "orchestrator/crates/cluster/admin/src/status/watchdog.rs",
    ];
    let builds =
        ["orchestrator/crates/node/linux/build.rs", "orchestrator/crates/node/pod-logs/examples/"];
    forbid(
        &["Command::new"],
        &["orchestrator/crates/", "store/base/"],
        &[&runners[..], &builds].concat(),
    );
}

/// `tracing`'s own macros would log as `CRATE::MODULE`, which `--log-level orchestrator=…` and
/// `store::raft=…` miss.
#[test]
fn log_targets_start_with_the_programs_name() {
    let macros =
        ["error", "warn", "info", "debug", "trace"].map(|level| format!("tracing::{level}!"));
    let words = Vec::from_iter(macros.iter().map(String::as_str).chain(["use tracing::"]));
    // `base` lies below `logging`, and spells its target out.
    let except = [
        "orchestrator/crates/base/logging/",
        "store/base/src/accept.rs",
        "store/base/src/repeats/",
        "store/crates/engine/src/logging.rs",
    ];
    forbid(&words, &["orchestrator/crates/", "store/base/", "store/crates/"], &except);
}

#[test]
fn no_other_project_is_copied_in() {
    let is_copy = |path: &PathBuf| {
        path.iter().any(|part| {
            ["vendor", "third_party", "node_modules"].map(AsRef::as_ref).contains(&part)
        })
    };
    let copies = files().into_iter().filter(is_copy).map(|path| path.display().to_string());
    none("depend on the published package", copies.collect());
    let patched = ending_in("Cargo.toml").into_iter().filter(|(_, text)| text.contains("[patch"));
    none(
        "a program that embeds our crates would not get the patch",
        patched.map(|(path, _)| path.display().to_string()).collect(),
    );
}

#[test]
fn files_fit_one_sitting() {
    let long = rust().into_iter().filter_map(|(path, text)| {
        let lines = code(&text).count();
        (lines > 800).then(|| format!("{}: {lines} lines", path.display()))
    });
    none("a file over 800 lines is two", long.collect());
}

#[test]
fn every_member_takes_the_workspace_lints() {
    let manifests = ending_in("Cargo.toml").into_iter();
    let members = some("member", manifests.filter(|(_, text)| text.contains("version.workspace")));
    let offences = members.iter().filter(|(_, text)| !text.contains("[lints]\nworkspace = true"));
    let offences = offences.map(|(path, _)| path.display().to_string()).collect();
    none("inherit [workspace.lints]", offences);
}

/// Cargo only warns of such a name, so a renamed crate would lose its optimisation level.
#[test]
fn profiles_name_only_packages_that_exist() {
    let manifest = read(Path::new("Cargo.toml"));
    let lock = read(Path::new("Cargo.lock"));
    let mut table = "";
    let mut names = Vec::new();
    for line in manifest.lines().filter(|line| !line.starts_with('#')) {
        if let Some(header) = line.strip_prefix('[') {
            table = header.split(']').next().unwrap_or(header);
        } else if table.starts_with("profile.")
            && let Some((key, _)) = line.split_once(" = ")
            && let Some((_, package)) = format!("{table}.{key}").split_once(".package.")
        {
            let name = package.trim_start_matches('"').split(['.', '@', '"']).next();
            names.extend(name.map(String::from));
        }
    }
    let mut unknown = some("package of a profile", names);
    unknown.retain(|name| name != "*" && !lock.contains(&format!("name = \"{name}\"")));
    none("Cargo.lock lacks these packages of Cargo.toml's profiles", unknown);
}

#[test]
fn only_tests_ask_for_seeded_bugs() {
    // The crate `tests` has the store as a dev-dependency only, so its feature reaches no binary.
    let offences = ending_in("Cargo.toml").into_iter().filter(|(path, text)| {
        let product = text.split("[dev-dependencies]").next().unwrap_or(text);
        if path == Path::new("tests/Cargo.toml") {
            product.lines().any(|line| line.starts_with("store"))
        } else {
            // `store` only passes its feature of that name on.
            text.lines()
                .any(|line| line.contains("seeded-bugs\"") && !line.starts_with("seeded-bugs ="))
        }
    });
    none(
        "no binary is built with seeded bugs",
        offences.map(|(path, _)| path.display().to_string()).collect(),
    );
}

#[test]
fn links_in_the_documents_lead_somewhere() {
    let mut offences = Vec::new();
    for (path, text) in ending_in(".md") {
        for link in
            text.split("](").skip(1).filter_map(|rest| rest.split(')').next().map(str::to_string))
        {
            let file = link.split('#').next().expect("split yields at least one part");
            let inside = !file.is_empty() && !file.contains("://");
            if inside
                && !top().join(&path).parent().expect("a file has a folder").join(file).exists()
            {
                offences.push(format!("{}: {link}", path.display()));
            }
        }
    }
    none("the link's target does not exist", offences);
}

#[test]
fn the_manual_needs_no_kubectl() {
    // They name kubectl's counterpart of an action, or use it where `orchestrator` does not run.
    let about_kubectl = ["cli.md", "dashboard.md", "remote-kubectl.md"];
    let is_manual = |(path, _): &(PathBuf, String)| {
        path.starts_with("orchestrator/docs")
            && !about_kubectl.iter().any(|page| path.ends_with(page))
    };
    let mut offences = Vec::new();
    for (path, text) in some("page", ending_in(".md").into_iter().filter(is_manual)) {
        let mut is_in_block = false;
        for (number, line) in (1..).zip(text.lines()) {
            is_in_block ^= line.trim_start().starts_with("```");
            let command = line.split(" # ").next().filter(|_| is_in_block);
            if line.contains("`kubectl ") || command.is_some_and(|it| it.contains("kubectl ")) {
                offences.push(format!("{}:{number}", path.display()));
            }
        }
    }
    none("write the command with `orchestrator`", offences);
}

#[test]
fn the_top_level_holds_what_it_should_and_no_more() {
    const TOP: [&str; 7] =
        ["Cargo.toml", "Cargo.lock", "README.md", "store", "orchestrator", "proto", "fuzz"];
    let extra = files()
        .into_iter()
        .filter_map(|path| path.iter().next().map(|first| first.to_string_lossy().into_owned()))
        .filter(|first| {
            !first.starts_with('.') && first != "tests" && !TOP.contains(&first.as_str())
        });
    none("the top level is fixed", extra.collect());
}

/// Goal: a table of cases that is true. Every row names tests, and every test it names is there.
#[test]
fn every_case_has_its_tests() {
    assert_eq!(checked_rows("tests/docs/store-misuse.md", "# "), 40);
    checked_rows("tests/docs/api-misuse.md", "# ");
}

#[test]
fn every_invariant_has_its_tests() {
    checked_rows("store/ARCHITECTURE.md", "## Invariants");
    checked_rows("orchestrator/ARCHITECTURE.md", "## Invariants");
    let page = "tests/docs/guarantees.md";
    let text = read(Path::new(page));
    for heading in some("section", text.lines().filter(|line| line.starts_with("## "))) {
        checked_rows(page, heading);
    }
}

/// Checks the first table below `heading`, and returns the number of its rows.
fn checked_rows(page: &str, heading: &str) -> usize {
    let text = read(Path::new(page));
    let section = text.split_once(heading).unwrap_or_else(|| panic!("{page} has no {heading}")).1;
    let table = section.split("\n## ").next().unwrap_or(section);
    let rows = some("row", table.lines().filter_map(|line| line.strip_prefix("| ")).skip(1));
    let mut offences = Vec::new();
    for (nth, row) in (1..).zip(&rows) {
        let (case, tests) = row.split_once(" | ").unwrap_or((row, ""));
        let numbered = case.split(' ').next() == Some(&nth.to_string());
        let mut named = 0;
        for group in tests.trim_end_matches(" |").split(" · ") {
            let Some((path, names)) = group.trim_start_matches('`').split_once("` ") else {
                continue;
            };
            let text = read(Path::new(path));
            for name in names.split(", ") {
                named += 1;
                if !has_test(&text, name) {
                    offences.push(format!("{path}: there is no test {name}, for {case}"));
                }
            }
        }
        if !numbered || (named == 0 && !tests.starts_with("of several members")) {
            offences.push(format!("row {nth}: {row}"));
        }
    }
    none(&format!("name the test of every case in {page}"), offences);
    rows.len()
}

/// Whether `text` has a function of this name with a test attribute. A step of a test is not one:
/// `tests/run NAME` would not find it.
fn has_test(text: &str, name: &str) -> bool {
    text.match_indices(&format!("fn {name}(")).any(|(at, _)| {
        let above = text[..at].rsplit('\n').skip(1).map(str::trim);
        let mut attributes = above.take_while(|line| line.starts_with(['#', '/']));
        attributes.any(|line| line == "#[test]" || line.starts_with("#[tokio::test"))
    })
}

#[test]
fn a_step_is_not_a_test() {
    let text = "#[test]\n#[should_panic]\nfn a() {\n    b();\n}\n\n/// A step.\nfn b() {}\n\
                #[tokio::test]\nasync fn c() {}\n";
    assert_eq!(["a", "b", "c", "d"].map(|name| has_test(text, name)), [true, false, true, false]);
}
