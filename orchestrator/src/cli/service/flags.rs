//! The flags of `up` that go into the unit. They are checked now, since the service would only
//! fail with them again and again.

use std::any::TypeId;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use clap::CommandFactory as _;
use clap::error::ErrorKind;

use crate::cli::grammar::Args;
use crate::cli::settings::secrets::{hide_invalid_value, is_secret};
use crate::cli::settings::{self, ONLY_TYPED, is_path};

/// Checks the flags, and makes each path absolute and one word with its flag: the service has
/// another working directory.
pub(super) fn prepare(words: &[String]) -> anyhow::Result<Vec<String>> {
    let mut grammar = Args::command();
    grammar.build(); // Gives `up` the global flags.
    let up = grammar.find_subcommand("up").expect("`up` is a command").clone();
    match up.clone().no_binary_name(true).disable_help_flag(true).try_get_matches_from(words) {
        // The settings file may give what a flag requires.
        Err(mut error) if error.kind() != ErrorKind::MissingRequiredArgument => {
            hide_invalid_value(&mut error);
            let line = crate::cli::one_line(&error.to_string());
            anyhow::bail!("flags of `up`: {}", line.trim_start_matches("error: "));
        }
        _ => {}
    }
    let path_flag = |word: &str| {
        let argument = settings::flag(&up, word.strip_prefix("--")?);
        argument.filter(|it| it.get_value_parser().type_id() == TypeId::of::<PathBuf>())
    };
    let mut flags = Vec::new();
    let mut words = words.iter();
    while let Some(word) = words.next() {
        let (flag, attached) = word.split_once('=').map_or((&**word, None), |(a, b)| (a, Some(b)));
        let is_only_typed = flag.strip_prefix("--").is_some_and(|long| ONLY_TYPED.contains(&long));
        anyhow::ensure!(!is_only_typed && flag != "-d", "a service cannot have {flag}");
        let Some(argument) = path_flag(flag) else {
            flags.push(word.clone());
            continue;
        };
        let path = attached.or_else(|| words.next().map(String::as_str)).unwrap_or_default();
        let path = if is_path(argument, path) { absolute(path)? } else { path.to_owned() };
        flags.push(format!("{flag}={path}"));
    }
    Ok(flags)
}

/// The long name of the first flag whose value is a secret.
pub(super) fn first_secret(words: &[String]) -> Option<&str> {
    words.iter().enumerate().find_map(|(nth, word)| {
        let flag = word.strip_prefix("--")?;
        let next = words.get(nth + 1).filter(|next| !next.starts_with("--"));
        let (long, value) = flag.split_once('=').or_else(|| Some((flag, next?)))?;
        is_secret(long, value).then_some(long)
    })
}

fn absolute(path: &str) -> anyhow::Result<String> {
    let absolute = host::absolute(Path::new(path))?.into_os_string().into_string().ok();
    absolute.with_context(|| format!("the absolute path of {path} is not UTF-8"))
}
