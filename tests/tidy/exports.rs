//! The libraries export what is listed, and nothing by accident.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use crate::{STORE, code, forbid, none, read, sources};

const STORE_MEMBERS: &str = "store/src/released/members.txt";

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| !word.is_empty())
}

/// The `pub` fields, methods and constants that a file does not hide, each after its type.
fn documented_members(text: &str) -> Vec<(&str, &str)> {
    let mut members = Vec::new();
    let mut owner = None;
    let mut is_hidden = false;
    for (_, line) in code(text) {
        if let Some(header) = line.strip_prefix("impl") {
            // The parameters of `impl<O: Observer> Applier<O>` come before the type.
            owner = match header.strip_prefix('<').and_then(|rest| rest.split_once("> ")) {
                Some((_, after_parameters)) => words(after_parameters).next(),
                None => words(header).next(),
            };
        } else if let Some(header) = line.strip_prefix("pub struct ") {
            owner = words(header).next().filter(|_| line.ends_with('{'));
        } else if line == "}" {
            owner = None;
        } else if let Some(item) = line.strip_prefix("    pub ")
            && !is_hidden
        {
            let name = words(item).find(|word| !["async", "const", "fn"].contains(word));
            members.extend(owner.zip(name));
        }
        is_hidden = line.trim() == "#[doc(hidden)]" || (is_hidden && line.trim().starts_with('#'));
    }
    members
}

#[test]
fn documented_members_are_found_and_others_are_not() {
    let text = "pub struct A {\n    pub field: u8,\n}\nimpl<T: B> A<T> {\n    pub const fn c() {}\n    \
                pub(crate) fn d() {}\n    #[doc(hidden)]\n    #[must_use]\n    pub fn e() {}\n    \
                pub async fn f() {}\n}\n";
    assert_eq!(documented_members(text), [("A", "field"), ("A", "c"), ("A", "f")]);
}

/// Whether a `pub` type that the file at `path` implements is exported by the library `store`.
fn is_exported(name: &str, path: &Path) -> bool {
    // In `store` itself the lint `unreachable_pub` makes `pub` mean exported.
    let Ok(below) = path.strip_prefix("store/crates") else { return true };
    let folder = below.iter().next().expect("a crate has a folder").to_string_lossy();
    let facade = read(Path::new(&format!("store/src/released/of_{}.rs", folder.replace('-', "_"))));
    facade.lines().filter(|line| !line.contains("//")).flat_map(words).any(|word| word == name)
}

/// The facade names each type, but a type brings its fields and methods along.
#[test]
fn the_store_exports_only_what_is_listed() {
    forbid(&["::*"], &["store/src/lib.rs", "store/src/released/"], &[]);

    let sources = sources(STORE, &[]);
    let mut members: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (path, text) in &sources {
        for (owner, name) in documented_members(text) {
            if is_exported(owner, path) {
                members.entry(owner).or_default().insert(name);
            }
        }
    }

    let list = read(Path::new(STORE_MEMBERS));
    let mut differences = Vec::new();
    for line in list.lines().filter(|line| !line.starts_with('#')) {
        let (owner, names) = line.split_once(": ").expect("a type, and its members");
        for name in names.split(' ') {
            if !members.get_mut(owner).is_some_and(|found| found.remove(name)) {
                differences.push(format!("{owner}::{name} is gone"));
            }
        }
    }
    for (owner, names) in members {
        differences.extend(names.iter().map(|name| format!("{owner}::{name} is new")));
    }
    let rule = format!("a new `pub` member is `#[doc(hidden)]`, or listed in {STORE_MEMBERS}");
    none(&rule, differences);
}

#[test]
fn the_facade_names_each_item_and_the_product_does_not_use_it() {
    forbid(&["::*"], &["orchestrator/src/released/", "orchestrator/src/lib.rs"], &[]);
    // `cli` itself re-exports its former items.
    forbid(&["released::"], &["orchestrator/src/cli/"], &["orchestrator/src/cli/mod.rs"]);
}
