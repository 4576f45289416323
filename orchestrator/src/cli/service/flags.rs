//! The flags of `up` that go into the unit. They are checked now, since the service would only
//! fail with them again and again.

use std::any::TypeId;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use clap::CommandFactory as _;
use clap::error::ErrorKind;

use crate::cli::grammar::Args;
use crate::cli::settings::ONLY_TYPED;
use crate::cli::settings::secrets::is_secret;

/// Checks the flags, and makes each path absolute and one word with its flag: the service has
/// another working directory.
pub(super) fn prepare(words: &[String]) -> anyhow::Result<Vec<String>> {
    let mut grammar = Args::command();
    grammar.build(); // Gives `up` the global flags.
    let up = grammar.find_subcommand("up").expect("`up` is a command").clone();
    match up.clone().no_binary_name(true).disable_help_flag(true).try_get_matches_from(words) {
        // The settings file may give what a flag requires.
        Err(error) if error.kind() != ErrorKind::MissingRequiredArgument => {
            let line = crate::cli::one_line(&error.to_string());
            anyhow::bail!("flags of `up`: {}", line.trim_start_matches("error: "));
        }
        _ => {}
    }
    let takes_path = |flag: &str| {
        let mut arguments = up.get_arguments();
        let argument = arguments.find(|argument| argument.get_long() == flag.strip_prefix("--"));
        argument.is_some_and(|argument| {
            argument.get_value_parser().type_id() == TypeId::of::<PathBuf>()
        })
    };
    let mut flags = Vec::new();
    let mut words = words.iter();
    while let Some(word) = words.next() {
        let (flag, attached) = word.split_once('=').map_or((&**word, None), |(a, b)| (a, Some(b)));
        let is_only_typed = flag.strip_prefix("--").is_some_and(|long| ONLY_TYPED.contains(&long));
        anyhow::ensure!(!is_only_typed && flag != "-d", "a service cannot have {flag}");
        if !flag.starts_with("--") || !takes_path(flag) {
            flags.push(word.clone());
            continue;
        }
        let path = attached.or_else(|| words.next().map(String::as_str)).unwrap_or_default();
        flags.push(format!("{flag}={}", absolute(path)?));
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
    // Standard output.
    if path == "-" {
        return Ok(path.to_owned());
    }
    let absolute = host::absolute(Path::new(path))?.into_os_string().into_string().ok();
    absolute.with_context(|| format!("the absolute path of {path} is not UTF-8"))
}
