//! A request passes the folders of the reverse proxy in one direction.

use crate::{code, first_segments, none, some, sources};

const SOURCES: &str = "orchestrator/crates/state/reverse-proxy/src/";

#[test]
fn modules_of_the_reverse_proxy_use_only_those_declared_after_them() {
    let root = format!("{SOURCES}lib.rs");
    let declarations = crate::read(root.as_ref());
    let declared = code(&declarations).filter_map(|(_, line)| line.strip_prefix("mod "));
    let order = some("module", declared.map(|name| name.trim_end_matches(';')));
    let position = |module: &str| order.iter().position(|name| *name == module);

    let steps = ["listen", "receive", "route", "filter", "forward", "upstream"].map(position);
    assert!(steps[0].is_some() && steps.is_sorted(), "the steps of a request are out of order");

    let mut offences = Vec::new();
    for (path, text) in sources(&[SOURCES], &[&root]) {
        let below = path.strip_prefix(SOURCES).expect("it was selected so");
        let module = below.iter().next().expect("a file").to_string_lossy().replace(".rs", "");
        let lines = code(&text).map(|(_, line)| line.split("//").next().unwrap_or(line));
        let code: String = lines.collect();

        // A re-export of `lib.rs` has no position, and would hide where an item comes from.
        for used in code.split("crate::").skip(1).flat_map(first_segments) {
            if position(used) < position(&module) {
                offences.push(format!("{} uses {used}", path.display()));
            }
        }
        let is_top = below.iter().count() == 1 || below.ends_with("mod.rs");
        if code.contains(if is_top { "super::" } else { "super::super::" }) {
            offences.push(format!("{} leaves its folder by `super`", path.display()));
        }
    }
    none("a module uses only those that lib.rs declares after it", offences);
}
