//! Finds the commands that our servers suggest to their clients, in a text that a client prints. Pure.
//!
//! A team can write events, and an error may quote a webhook. So only the commands of this list are
//! recognised, with plain names as values. Any other command stays the text that its author wrote.

use crate::Selection;

/// The templates of `for_client!`, besides [`FOR_ADMINISTRATOR`].
const FOR_READER: [&str; 13] = [
    "create secret tls {} -n {} --cert FILE --key FILE",
    "describe service {} -n {}",
    "image push NAME -n NAMESPACE",
    "image pushed rm NAME -n {}",
    "node remove {}",
    "rewind pvc/NAME -n {} --to TIME",
    "snapshot save --begin-anew",
    "token create",
    "token create --master",
    "volume backups {} -n {}",
    "volume ls -A",
    "volume recover CLAIM -n {}",
    "volume recover --node {}",
];
const FOR_ADMINISTRATOR: [&str; 2] = [
    "label namespace {} pod-security.kubernetes.io/enforce=baseline",
    "label namespace {} pod-security.kubernetes.io/enforce=privileged",
];

/// `text`, in which each listed command between backticks is built again for `selection`.
pub(crate) fn with_flags(text: &str, selection: &Selection) -> String {
    let mut parts = Vec::from_iter(text.split('`').map(str::to_owned));
    if let [_, enclosed @ .., _] = parts.as_mut_slice() {
        for part in enclosed {
            if let Some(command) = rebuild(part, selection) {
                *part = command;
            }
        }
    }
    parts.join("`")
}

/// Each listed command as a server writes it, and as it is built for `selection`.
pub(crate) fn replacements(selection: &Selection) -> Vec<[String; 2]> {
    let mut pairs = Vec::new();
    for template in templates() {
        let names = Vec::from_iter(template.matches("{}").map(str::to_owned));
        let shown = build(template, &names, selection);
        pairs.extend(as_written(template, &names).map(|written| [written, shown.clone()]));
    }
    pairs
}

/// A server writes a command with placeholders, and one of an earlier release without any flag.
fn as_written(template: &str, names: &[String]) -> [String; 2] {
    [Selection::unknown(), Selection::default()].map(|server| server.command(template, names))
}

fn templates() -> impl Iterator<Item = &'static str> {
    FOR_READER.into_iter().chain(FOR_ADMINISTRATOR)
}

fn build(template: &str, names: &[String], selection: &Selection) -> String {
    // Each listed command that takes a data directory needs a master's.
    let selection = selection.clone().for_master();
    if FOR_ADMINISTRATOR.contains(&template) {
        return selection.without_identity().command(template, names);
    }
    selection.command(template, names)
}

fn rebuild(command: &str, selection: &Selection) -> Option<String> {
    let words = command.strip_prefix("orchestrator ")?;
    templates().find_map(|template| {
        let names = names_in(words, template)?;
        let is_listed = as_written(template, &names).iter().any(|written| written == command);
        is_listed.then(|| build(template, &names, selection))
    })
}

/// The words at the positions of the template's `{}`, if all of them are plain names.
fn names_in(words: &str, template: &str) -> Option<Vec<String>> {
    let pairs = template.split(' ').zip(words.split(' '));
    let values = pairs.filter(|(expected, _)| *expected == "{}");
    values.map(|(_, word)| is_name(word).then(|| word.to_owned())).collect()
}

fn is_name(word: &str) -> bool {
    !word.starts_with('-') && crate::quote(word) == word
}
