//! Describes any object by listing its fields, as for custom resources.

use serde_json::Value;

use super::page::{ANNOTATIONS, LABELS, NAME, NAMESPACE, Page};
use crate::print::{entries, plain};

pub(super) fn describe(page: &mut Page, object: &Value) {
    page.lines(object, &[NAME, NAMESPACE, LABELS, ANNOTATIONS]);
    let mut rest = object.clone();
    if let Some(Value::Object(metadata)) = rest.get_mut("metadata") {
        for field in ["name", "namespace", "labels", "annotations", "managedFields"] {
            metadata.remove(field);
        }
    }
    if let Some(status) = rest.get_mut("status") {
        add_flags_to_messages(status);
    }
    fields(page, &rest, "");
}

/// The conditions of a Gateway, at any depth of its status, may suggest commands.
fn add_flags_to_messages(status: &mut Value) {
    if let Some(Value::String(message)) = status.get_mut("message") {
        *message = advice::with_missing_flags(message);
    }
    match status {
        Value::Object(fields) => fields.values_mut().for_each(add_flags_to_messages),
        Value::Array(items) => items.iter_mut().for_each(add_flags_to_messages),
        _ => {}
    }
}

fn fields(page: &mut Page, map: &Value, indent: &str) {
    let inner = format!("{indent}  ");
    for (key, value) in entries(map) {
        let title = format!("{indent}{}:", title(key));
        let members = match value {
            Value::Array(items) => items.as_slice(),
            Value::Object(_) => std::slice::from_ref(value),
            _ => {
                page.line(&format!("{title}\t{}", plain(value)));
                continue;
            }
        };
        page.line(&title);
        for member in members {
            match member {
                Value::Object(_) => fields(page, member, &inner),
                _ => page.line(&format!("{inner}{}", plain(member))),
            }
        }
    }
}

/// `apiVersion` as `API Version`. A key with digits or signs is a user's text, and stays.
fn title(key: &str) -> String {
    if key.contains(|letter: char| !letter.is_alphabetic() && letter != '-') {
        return key.to_owned();
    }
    let letters = Vec::from_iter(key.chars());
    let is_upper = |at: Option<usize>| at.is_some_and(|at| letters[at].is_uppercase());
    let starts_word = |at: usize| match (letters[at - 1], letters[at]) {
        (before, letter) if (before == '-') != (letter == '-') => true,
        (before, letter) if !before.is_uppercase() => letter.is_uppercase(),
        // One capital before a word is a word; more of them are an acronym that joins it.
        (_, letter) => {
            let begins_word = letters.get(at + 1).is_some_and(|next| next.is_lowercase());
            letter.is_uppercase() && begins_word && !is_upper(at.checked_sub(2))
        }
    };
    let mut words = vec![String::new()];
    for (at, letter) in letters.iter().enumerate() {
        match words.last_mut().filter(|_| at == 0 || !starts_word(at)) {
            Some(word) => word.push(*letter),
            None => words.push(letter.to_string()),
        }
    }
    Vec::from_iter(words.iter().map(|word| capitalize(word))).join(" ")
}

fn capitalize(word: &str) -> String {
    if ["API", "URL", "UID", "GUID"].contains(&word.to_uppercase().as_str()) {
        return word.to_uppercase();
    }
    let mut letters = word.chars();
    letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_become_titles() {
        for (key, expected) in [
            ("apiVersion", "API Version"),
            ("baseUrl", "Base URL"),
            ("podCIDRs", "Pod CIDRs"),
            ("podIPs", "Pod I Ps"),
            ("x-kubernetes-list", "X - Kubernetes - List"),
            ("openAPIV3Schema", "openAPIV3Schema"),
            ("", ""),
        ] {
            assert_eq!(title(key), expected);
        }
    }
}
