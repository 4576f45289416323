//! Finds the commands that our servers suggest to their clients, in a text that a client prints. Pure.
//!
//! A team can write events, and an error may quote a webhook. So only the commands of this list are
//! recognised, with plain names as values. Any other command stays the text that its author wrote.

use crate::Selection;

/// The templates of `for_client!`, besides [`FOR_ADMINISTRATOR`].
const FOR_READER: [&str; 8] = [
    "create secret tls {} -n {} --cert FILE --key FILE",
    "describe service {} -n {}",
    "image push NAME -n NAMESPACE",
    "image pushed rm NAME -n {}",
    "snapshot save --begin-anew",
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
    let pair = |template: &str| {
        let names = Vec::from_iter(template.matches("{}").map(str::to_owned));
        [build(template, &names, &Selection::default()), build(template, &names, selection)]
    };
    templates().map(pair).collect()
}

fn templates() -> impl Iterator<Item = &'static str> {
    FOR_READER.into_iter().chain(FOR_ADMINISTRATOR)
}

fn build(template: &str, names: &[String], selection: &Selection) -> String {
    if FOR_ADMINISTRATOR.contains(&template) {
        return selection.clone().without_identity().command(template, names);
    }
    selection.command(template, names)
}

fn rebuild(command: &str, selection: &Selection) -> Option<String> {
    let words = command.strip_prefix("orchestrator ")?;
    templates().find_map(|template| Some(build(template, &values(template, words)?, selection)))
}

/// The names that turn `template` into `words`, if any do.
fn values(template: &str, words: &str) -> Option<Vec<String>> {
    if template.split(' ').count() != words.split(' ').count() {
        return None;
    }

    let mut values = Vec::new();
    for (expected, word) in template.split(' ').zip(words.split(' ')) {
        let matches = if expected == "{}" { is_name(word) } else { word == expected };
        if !matches {
            return None;
        }
        if expected == "{}" {
            values.push(word.to_owned());
        }
    }
    Some(values)
}

fn is_name(word: &str) -> bool {
    !word.starts_with('-') && crate::quote(word) == word
}
