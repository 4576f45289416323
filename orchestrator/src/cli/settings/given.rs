//! What a start of `up` is given, for its record; and what to tell an `up` that finds its cluster
//! running.

use std::collections::BTreeMap;
use std::path::Path;

use clap::{Arg, ArgMatches};

use flags::lifetime;
use host::given::{Given, Setting, Source};

use super::{Level, Settings, file, secrets, value};

/// The settings of `up`, once those of the files are among the matches of its `levels`.
pub(super) fn collect(
    levels: &[Level<'_>],
    from_files: &Settings,
) -> anyhow::Result<BTreeMap<String, Setting>> {
    let mut settings = BTreeMap::new();
    let args = levels.iter().flat_map(|it| it.command.get_arguments().map(move |arg| (it, arg)));
    for (level, arg) in args.filter(|(level, arg)| level.is_given(arg)) {
        let Some(long) = arg.get_long().filter(|long| lifetime::is_setting(long)) else { continue };
        let is_variable = level.is_from_variable(arg);
        let source = match (from_files.get(long), arg.get_env()) {
            (Some(setting), _) => {
                Source::File { path: host::absolute(&setting.file)?, line: setting.line }
            }
            (None, Some(name)) if is_variable => Source::Variable(name.display().to_string()),
            (None, _) => Source::CommandLine,
        };
        let values = values(arg, level.matches)?;
        let values = values.into_iter().map(|value| secrets::hide(long, value)).collect();
        let is_kept = lifetime::is_kept(long);
        settings.insert(long.to_owned(), Setting { values, source, is_kept });
    }
    Ok(settings)
}

/// The values of a flag, with absolute paths. A switch has the value `true`.
pub(in crate::cli) fn values(arg: &Arg, matches: &ArgMatches) -> anyhow::Result<Vec<String>> {
    let text = |raw: &std::ffi::OsStr| {
        let text = raw.to_string_lossy().into_owned();
        if !value::is_path(arg, &text) {
            return Ok(text);
        }
        Ok(host::absolute(Path::new(raw))?.display().to_string())
    };
    matches.get_raw(arg.get_id().as_str()).into_iter().flatten().map(text).collect()
}

/// How to give the typed settings of `wanted` to the cluster that is `running`. `None` if it has
/// them all.
pub(super) fn how_to_change(running: &Given, wanted: &Given, has_name: bool) -> Option<String> {
    let is_typed = |setting: &Setting| setting.source == Source::CommandLine;
    let is_new = |flag: &str, setting: &Setting| {
        running.settings.get(flag).is_none_or(|now| now.values != setting.values)
    };
    let mut changed = Vec::from_iter(&wanted.settings);
    changed.retain(|(flag, setting)| is_typed(setting) && is_new(flag, setting));
    if changed.is_empty() {
        return None;
    }

    if running.is_service {
        let edit = |(flag, setting): &(&String, &Setting)| {
            let file = match running.settings.get(*flag).map(|now| &now.source) {
                None if *flag == super::CONFIG => return None,
                None => running.config_file.as_ref()?,
                Some(Source::File { path, .. }) => path,
                // The unit overrides every file.
                Some(Source::CommandLine | Source::Variable(_)) => return None,
            };
            if has_secret(setting) {
                return Some(format!("`{flag}` with its secret value into {}", file.display()));
            }
            Some(format!("`{}` into {}", file::line(flag, &setting.values), file.display()))
        };
        let edits = match changed.iter().map(edit).collect::<Option<Vec<_>>>() {
            Some(edits) => format!("put {}", edits.join(", ")),
            None => "edit the flags and variables of the service's unit,".to_owned(),
        };
        return Some(format!("{edits} and run `systemctl restart orchestrator`"));
    }

    let again = format!("run `{}`, and then this command again", advice::command!("down"));
    let forgotten = running.settings.iter().filter(|(flag, setting)| {
        is_typed(setting) && !setting.is_kept && !wanted.settings.contains_key(*flag)
    });
    let typed = |(flag, setting): (&String, &Setting)| {
        if has_secret(setting) {
            format!("--{flag} (its secret value)")
        } else {
            setting.typed(flag)
        }
    };
    let forgotten: Vec<_> = forgotten.map(typed).collect();
    if has_name || forgotten.is_empty() {
        return Some(again);
    }
    Some(format!("{again}, with the cluster's other flags: {}", forgotten.join(" ")))
}

/// Whether a value is the placeholder for a secret, which no advice may offer for pasting.
fn has_secret(setting: &Setting) -> bool {
    setting.values.iter().any(|value| value == secrets::HIDDEN)
}
