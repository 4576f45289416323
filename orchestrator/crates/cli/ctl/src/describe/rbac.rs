//! Describes service accounts, roles and their bindings.

use std::collections::BTreeMap;

use serde_json::Value;

use super::page::{ANNOTATIONS, LABELS, NAME, NAMESPACE, Page, strings};
use crate::print::{items, text};

/// What a row of a role is about: a group, a resource and perhaps a name; or else a URL.
type Subject<'a> = [&'a str; 4];

pub(super) fn service_account(page: &mut Page, account: &Value) {
    page.lines(account, &[NAME, NAMESPACE, LABELS, ANNOTATIONS]);
    let secrets = items(&account["imagePullSecrets"]).iter().map(|secret| text(&secret["name"]));
    page.list("Image pull secrets", secrets.map(str::to_owned));
}

pub(super) fn role(page: &mut Page, role: &Value) {
    page.lines(role, &[NAME, LABELS, ANNOTATIONS, "PolicyRule:"]);
    page.line("  Resources\tNon-Resource URLs\tResource Names\tVerbs");
    page.line("  ---------\t-----------------\t--------------\t-----");
    for line in rule_lines(items(&role["rules"])) {
        page.line(&format!("  {line}"));
    }
}

/// The rows of a table of rules, with tabs between their cells.
pub(crate) fn rule_lines(rules: &[Value]) -> Vec<String> {
    let mut rows = rows(rules);
    // kubectl sorts by the text of Go's struct, in which each field ends with a bracket.
    rows.sort_by_cached_key(|(subject, verbs)| format!("{verbs}]{}]", subject.join("]")));
    let mut lines = Vec::new();
    for ([group, resource, name, url], verbs) in rows {
        let (main, subresource) = resource.split_at(resource.find('/').unwrap_or(resource.len()));
        let dot = if group.is_empty() { "" } else { "." };
        lines.push(format!("{main}{dot}{group}{subresource}\t[{url}]\t[{name}]\t[{verbs}]"));
    }
    lines
}

pub(super) fn binding(page: &mut Page, binding: &Value) {
    let role = "Role:\n  Kind:\t{roleRef.kind}\n  Name:\t{roleRef.name}";
    page.lines(binding, &[NAME, LABELS, ANNOTATIONS, role]);
    page.line("Subjects:\n  Kind\tName\tNamespace\n  ----\t----\t---------");
    page.each(items(&binding["subjects"]), &["  {kind}\t{name}\t{namespace}"]);
}

/// A row for each resource with the verbs of all its rules, and one for each verb on a URL.
fn rows(rules: &[Value]) -> Vec<(Subject<'_>, String)> {
    let mut of_resources: BTreeMap<Subject<'_>, Vec<&str>> = BTreeMap::new();
    let mut rows = Vec::new();
    for rule in rules {
        for verb in strings(&rule["verbs"]) {
            let urls = strings(&rule["nonResourceURLs"]);
            rows.extend(urls.into_iter().map(|url| (["", "", "", url], verb.to_owned())));
            for subject in resources(rule) {
                let verbs = of_resources.entry(subject).or_default();
                if !verbs.contains(&verb) {
                    verbs.push(verb);
                }
            }
        }
    }
    rows.extend(of_resources.into_iter().map(|(subject, verbs)| (subject, verbs.join(" "))));
    rows
}

fn resources(rule: &Value) -> Vec<Subject<'_>> {
    let mut names = strings(&rule["resourceNames"]);
    if names.is_empty() {
        names.push("");
    }
    let mut subjects = Vec::new();
    for group in strings(&rule["apiGroups"]) {
        for resource in strings(&rule["resources"]) {
            subjects.extend(names.iter().map(|name| [group, resource, *name, ""]));
        }
    }
    subjects
}
