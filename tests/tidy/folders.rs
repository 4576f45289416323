//! Which crates of the orchestrator may use which. The rules name folders, so a new crate needs no
//! entry here.

use std::collections::{BTreeMap, BTreeSet};

use crate::{ending_in, forbid, none, some};

/// The folders of `orchestrator/crates`, from the bottom up. Folders of one row do not use each
/// other.
const FOLDERS: [&[&str]; 7] = [
    &["base"],
    &["objects"],
    &["clients"],
    &["state", "node"],
    &["components"],
    &["addons", "cli"],
    &["cluster"],
];

/// In these folders no crate uses another: they meet only in the cluster's objects.
const INDEPENDENT: [&str; 3] = ["components", "addons", "cli"];

struct Crate {
    folder: String,
    /// The direct dependencies, without those that only its tests have.
    dependencies: Vec<String>,
}

type Crates = BTreeMap<String, Crate>;

fn crates() -> Crates {
    let found = ending_in("/Cargo.toml").into_iter().filter_map(|(path, manifest)| {
        let path = path.strip_prefix("orchestrator/crates").ok()?.parent()?.to_string_lossy();
        let (folder, name) = path.split_once('/').expect("each crate lies in a folder");

        let has_other_table = manifest.contains("[dependencies.") || manifest.contains("[target.");
        assert!(!has_other_table, "{path}: these rules read only the table [dependencies]");
        let tables = manifest.split("\n[").filter(|table| table.starts_with("dependencies]"));
        let lines = tables.flat_map(|table| table.lines().skip(1));
        let names = lines.filter_map(|line| line.split(['.', ' ']).next());
        let dependencies = names.map(String::from).collect();
        Some((name.to_owned(), Crate { folder: folder.to_owned(), dependencies }))
    });
    Crates::from_iter(some("crate", found))
}

/// The crates of the orchestrator that `name` uses, directly or not.
fn needed_by<'a>(crates: &'a Crates, name: &str) -> BTreeSet<&'a str> {
    let mut needed = BTreeSet::new();
    let mut pending = Vec::from_iter(&crates[name].dependencies);
    while let Some(next) = pending.pop() {
        if let Some(found) = crates.get(next)
            && needed.insert(next.as_str())
        {
            pending.extend(&found.dependencies);
        }
    }
    needed
}

/// For a dependency that is no crate of the orchestrator, as `store-client` is.
fn is_of_store(dependency: &str) -> bool {
    dependency == "store" || dependency.starts_with("store-")
}

fn may_use(folder: &str, other: &str) -> bool {
    let row = |folder| {
        let row = FOLDERS.iter().position(|row| row.contains(&folder));
        row.unwrap_or_else(|| panic!("{folder} is missing from FOLDERS"))
    };
    row(other) < row(folder) || (other == folder && !INDEPENDENT.contains(&folder))
}

#[test]
fn arrows_between_crates_point_one_way() {
    assert!(!may_use("node", "state") && !may_use("components", "components"));

    let crates = crates();
    let mut offences = Vec::new();
    for (name, Crate { folder, dependencies }) in &crates {
        for dependency in dependencies {
            let is_allowed = match crates.get(dependency) {
                Some(other) => may_use(folder, &other.folder),
                None => !is_of_store(dependency) || (name == "admin" && dependency == "store"),
            };
            if !is_allowed {
                offences.push(format!("{folder}/{name} depends on {dependency}"));
            }
        }
    }
    none("a crate uses only lower folders, and only `admin` links the store", offences);

    // The accept loop has a log target for the orchestrator's servers.
    let words = ["orchestrator::", "kubernetes", "Kubernetes"];
    forbid(&words, &["store/"], &["store/base/src/accept.rs"]);
}

#[test]
fn a_nodes_components_cannot_reach_the_store() {
    let crates = crates();
    let uses_state =
        |name| needed_by(&crates, name).iter().any(|needed| crates[*needed].folder == "state");

    assert!(needed_by(&crates, "cloud").contains("store-client"), "an indirect dependency counts");
    for name in ["kubelet", "proxy", "dns"] {
        assert!(!uses_state(name), "{name}");
    }
}

#[test]
fn crates_that_name_no_kind_are_built_without_the_kinds() {
    let crates = crates();
    for name in ["shim", "images", "pod-network", "pod-logs", "dashboard"] {
        assert!(!needed_by(&crates, name).contains("api"), "{name}");
    }
}
