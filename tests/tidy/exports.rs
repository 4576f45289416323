//! The libraries export what is listed, and nothing by accident.

use std::collections::BTreeSet;
use std::path::Path;

use crate::{code, forbid, none, read, sources};

const STORE_EXPORTS: &str = "store/src/released/exports.txt";

/// The names that a file declares or re-exports as `pub`, without fields.
fn public_names(text: &str) -> BTreeSet<String> {
    const KEYWORDS: [&str; 9] =
        ["async", "const", "enum", "fn", "mod", "static", "struct", "trait", "type"];
    let is_separator = |c: char| !c.is_alphanumeric() && c != '_';
    let code: String = code(text).flat_map(|(_, line)| ["\n", line.trim()]).collect();
    let mut names = BTreeSet::new();
    for item in code.split("\npub ").skip(1) {
        let mut words = item.split(is_separator);
        match words.next() {
            Some("use") => {
                let paths = item.split(';').next().unwrap_or(item).split(',');
                let last = paths
                    .filter_map(|path| path.split(is_separator).rfind(|word| !word.is_empty()));
                names.extend(last.map(String::from));
            }
            Some(word) if KEYWORDS.contains(&word) => {
                names.extend(words.find(|word| !KEYWORDS.contains(word)).map(String::from));
            }
            _ => {}
        }
    }
    names
}

#[test]
fn public_items_are_found_and_others_are_not() {
    let text = "pub use x::{\n    A,\n    y as b,\n};\npub struct C {\n    pub field: u8,\n}\n\
                pub const fn d() {}\npub(crate) fn hidden() {}\n";
    assert_eq!(Vec::from_iter(public_names(text)), ["A", "C", "b", "d"]);
}

/// The store is one crate, in which the lint `unreachable_pub` makes `pub` mean exported.
#[test]
fn the_store_exports_only_what_is_listed() {
    let list = read(Path::new(STORE_EXPORTS));
    let mut unlisted = Vec::new();
    for (path, text) in sources(&["store/src/"], &[]) {
        let names = Vec::from_iter(public_names(&text));
        let file = path.strip_prefix("store/src").expect("it is below").display();
        let line = format!("{file}: {}", names.join(" "));
        if !names.is_empty() && !list.lines().any(|listed| listed == line) {
            unlisted.push(line);
        }
    }
    none(&format!("use `pub(crate)`, or put these lines into {STORE_EXPORTS}"), unlisted);
}

#[test]
fn the_facade_names_each_item_and_the_product_does_not_use_it() {
    forbid(&["::*"], &["orchestrator/src/released/", "orchestrator/src/lib.rs"], &[]);
    // `cli` itself re-exports its former items.
    forbid(&["released::"], &["orchestrator/src/cli/"], &["orchestrator/src/cli/mod.rs"]);
}
