//! Every metric that a [`Page`](crate::Page) may have, with its type and its help. Pages take their
//! help from here, and the manual's list of metrics is generated from it.
//!
//! `catalog.txt` has a line `NAME TYPE HELP` for each, below a line `[SECTION]`.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use prometheus_client::metrics::MetricType;

/// One metric.
#[derive(Debug, Clone, Copy)]
pub struct Description {
    /// The component that serves it, and the path unless that is `/metrics`.
    pub section: &'static str,
    pub name: &'static str,
    /// `counter`, `gauge` or `histogram`.
    pub kind: &'static str,
    pub help: &'static str,
}

static BY_NAME: LazyLock<BTreeMap<&str, Description>> =
    LazyLock::new(|| all().into_iter().map(|metric| (metric.name, metric)).collect());

/// The metrics, in the order of the file.
pub fn all() -> Vec<Description> {
    let mut all = Vec::new();
    let mut section = "";
    for line in include_str!("catalog.txt").lines().filter(|line| !line.is_empty()) {
        if let Some(heading) = line.strip_prefix('[') {
            section = heading.trim_end_matches(']');
            continue;
        }
        let mut fields = line.splitn(3, ' ');
        let mut field = || fields.next().expect("a line has a name, a type and a help");
        all.push(Description { section, name: field(), kind: field(), help: field() });
    }
    all
}

/// The help of a metric. One that is not listed fails the tests, and is served without help.
pub(crate) fn help(name: &str, kind: MetricType) -> &'static str {
    let listed = BY_NAME.get(name).filter(|metric| metric.kind == kind.as_str());
    debug_assert!(listed.is_some(), "catalog.txt lacks the {} {name}", kind.as_str());
    listed.map_or("", |metric| metric.help)
}
