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

fn rebuild(command: &str, selection: &Selection) -> Option<String> {
    let words = command.strip_prefix("orchestrator ")?;
    let build = |templates: &[&str], selection: &Selection| {
        templates.iter().find_map(|it| Some(selection.command(it, &values(it, words)?)))
    };
    build(&FOR_READER, selection)
        .or_else(|| build(&FOR_ADMINISTRATOR, &selection.clone().without_identity()))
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
