//! Checks one setting against its flag. No error quotes a secret.

use std::error::Error as _;
use std::path::Path;

use clap::{Arg, ArgAction, Command, ValueHint};

use super::file::Setting;
use super::is_switch;
use crate::cli::k3s;

/// The words of YAML 1.1 and of Go's flags for a boolean.
pub(super) fn boolean(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Some(true),
        "false" | "no" | "off" | "0" => Some(false),
        _ => None,
    }
}

/// The values as the flag takes them. A switch has one if it is on, and none otherwise.
pub(super) fn checked(arg: &Arg, setting: &Setting) -> Result<Vec<String>, String> {
    let key = &setting.key;
    let is_list = matches!(arg.get_action(), ArgAction::Append);
    if !is_list && (setting.values.len() > 1 || setting.appends) {
        return Err(format!("{key} takes one value, not a list"));
    }
    let mut values = Vec::new();
    for value in &setting.values {
        if is_switch(arg) {
            let on = boolean(value).ok_or_else(|| format!("{key} takes true or false"))?;
            values.extend(on.then(|| value.clone()));
        } else if is_list || !value.is_empty() {
            // An empty list can differ from the default one, as that of --eviction-hard does.
            parse(arg, value).map_err(|why| format!("invalid value for {key}: {why}"))?;
            values
                .push(resolved(arg, value, &setting.file).map_err(|why| format!("{key}: {why}"))?);
        }
    }
    Ok(values)
}

/// Runs the flag's own parser.
fn parse(arg: &Arg, value: &str) -> Result<(), String> {
    let alone = Arg::new("value").value_parser(arg.get_value_parser().clone());
    let alone =
        alone.value_delimiter(arg.get_value_delimiter()).ignore_case(arg.is_ignore_case_set());
    let parsed = Command::new("flag").arg(alone).try_get_matches_from(["flag", "--", value]);
    let Err(error) = parsed else { return Ok(()) };
    let possible = arg.get_possible_values();
    let possible = Vec::from_iter(possible.iter().map(|value| value.get_name())).join(", ");
    Err(match error.source() {
        _ if !possible.is_empty() => format!("possible values: {possible}"),
        Some(cause) if !is_secret(arg) => cause.to_string(),
        _ => "see `orchestrator up --help`".to_owned(),
    })
}

fn is_secret(arg: &Arg) -> bool {
    let long = arg.get_long().unwrap_or_default();
    arg.is_hide_env_values_set() || long.ends_with("-key") || super::secrets::is_secret_flag(long)
}

/// Whether this value of the flag is a path, and not standard output, a URL or the word for none.
pub(in crate::cli) fn is_path(arg: &Arg, value: &str) -> bool {
    let hint = arg.get_value_hint();
    let turns_off = arg.get_id().as_str().contains("backup") && matches!(value, "none" | "off");
    matches!(hint, ValueHint::AnyPath | ValueHint::FilePath | ValueHint::DirPath)
        && !(value == "-" || turns_off || value.contains("://"))
}

/// A relative path starts at the file's folder, so that it means the same to every command.
fn resolved(arg: &Arg, value: &str, file: &Path) -> Result<String, String> {
    if !is_path(arg, value) {
        return Ok(value.to_owned());
    }
    if value.starts_with(['~', '$']) {
        return Err("~ and variables are not expanded; write the whole path".to_owned());
    }
    let path = file.parent().unwrap_or(file).join(value);
    path.into_os_string().into_string().map_err(|_| "the path is not UTF-8".to_owned())
}

/// The error for a key that is no flag of `up`.
pub(super) fn unknown_key(up: &Command, setting: &Setting) -> String {
    let key = &setting.key;
    let advice = k3s::flag_hint(up, key, &setting.values)
        .map(|hint| hint.replace("--", ""))
        .or_else(|| nearest(up, key).map(|near| format!("did you mean {near:?}?")))
        .unwrap_or_else(|| "the keys are the flags of `orchestrator up --help`".to_owned());
    format!("unknown key {key:?}: {advice}")
}

/// The flag that `key` most likely misspells.
fn nearest<'a>(up: &'a Command, key: &str) -> Option<&'a str> {
    let letters = |name: &str| -> Vec<char> {
        name.to_lowercase().chars().filter(|c| c.is_alphanumeric()).collect()
    };
    let typed = letters(key);
    let flags = up.get_arguments().filter_map(Arg::get_long);
    let (distance, flag) = flags.map(|flag| (edit_distance(&typed, &letters(flag)), flag)).min()?;
    (distance <= typed.len() / 3).then_some(flag)
}

/// Levenshtein's distance.
fn edit_distance(from: &[char], to: &[char]) -> usize {
    let mut row: Vec<usize> = (0..=to.len()).collect();
    for letter in from {
        let mut diagonal = row[0];
        row[0] += 1;
        for (at, other) in to.iter().enumerate() {
            let replaced = diagonal + usize::from(letter != other);
            diagonal = row[at + 1];
            row[at + 1] = replaced.min(diagonal + 1).min(row[at] + 1);
        }
    }
    row[to.len()]
}
