//! Parses options in Go's flag syntax, and the same options as `ETCD_*` variables.
//!
//! Go's `flag` package takes one or two dashes, `=` or a space before the value, and needs `=` for
//! booleans. Scripts rely on all of it, so this is a small parser of our own over the table. Values
//! are checked for their shape as they arrive; what they mean together is checked later, wherever
//! they came from.
//!
//! An option given both as a flag and in the environment is fatal, as in etcd: nobody can tell
//! which one was meant.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::iter::Peekable;

use base::duration;

use super::table::{self, Flag, Kind, Support};
use super::{Allowed, ConfigError, FeatureGates, Url};

/// Where an option came from, for messages.
#[derive(Clone, Copy)]
pub(crate) enum Source<'a> {
    /// On the command line.
    Flag,
    /// As this variable.
    Env(&'a str),
    /// Under this key of the file.
    File(&'a str),
}

/// The unvalidated options, by flag name, from any source.
#[derive(Default)]
pub(crate) struct RawOptions {
    values: BTreeMap<&'static str, String>,
    /// The values given under old names, by the new name. They override `values`.
    renamed: BTreeMap<&'static str, String>,
    /// Warnings to log.
    pub(crate) warnings: Vec<String>,
    /// The errors so far. A start ends with the first, and `store move check` prints all.
    pub(crate) refusals: RefCell<Vec<ConfigError>>,
    /// `-h` or `--help`.
    pub(crate) help: bool,
    /// The flags that were queried, so that a test finds a flag that is never read.
    #[cfg(test)]
    pub(crate) queried: RefCell<std::collections::BTreeSet<String>>,
}

impl RawOptions {
    /// Records an error. The caller goes on with a substitute, to find the other errors too.
    pub(crate) fn refuse(&self, error: ConfigError) {
        self.refusals.borrow_mut().push(error);
    }

    /// The value of a result, or `None` after recording its error.
    pub(crate) fn or_refuse<T>(&self, result: Result<T, ConfigError>) -> Option<T> {
        result.map_err(|error| self.refuse(error)).ok()
    }

    /// These options, or the first of their errors.
    pub(crate) fn accepted(self) -> Result<Self, ConfigError> {
        let first = self.refusals.take().into_iter().next();
        first.map_or(Ok(self), Err)
    }

    /// The value given, or the table's default.
    pub(crate) fn text(&self, name: &str) -> &str {
        self.set(name).unwrap_or_else(|| line(name).default)
    }

    /// The value given, if any was and it is not empty.
    pub(crate) fn set(&self, name: &str) -> Option<&str> {
        self.value(name).filter(|value| !value.is_empty())
    }

    /// The value given even if it is empty, or the table's default.
    pub(crate) fn text_or_empty(&self, name: &str) -> &str {
        self.value(name).unwrap_or_else(|| line(name).default)
    }

    fn value(&self, name: &str) -> Option<&str> {
        #[cfg(test)]
        self.queried.borrow_mut().insert(name.to_owned());
        self.renamed.get(name).or_else(|| self.values.get(name)).map(String::as_str)
    }

    /// Whether nothing but this was given.
    pub(crate) fn is_only(&self, name: &str) -> bool {
        self.values.keys().all(|options| *options == name)
    }

    /// The value as a switch.
    pub(crate) fn switch(&self, name: &str) -> bool {
        go_bool(self.text(name)).expect("switches are checked when they are given")
    }

    /// The value as a duration.
    pub(crate) fn time(&self, name: &str) -> std::time::Duration {
        duration::parse(self.text(name)).expect("durations are checked when they are given")
    }

    /// [`Self::try_number`], with the table's default in place of a refused value.
    pub(crate) fn number<T: TryFrom<i128>>(&self, name: &str) -> T {
        self.or_refuse(self.try_number(name))
            .unwrap_or_else(|| Self::default().try_number(name).expect("the defaults are sound"))
    }

    /// The value as a number that `T` can hold.
    pub(crate) fn try_number<T: TryFrom<i128>>(&self, name: &str) -> Result<T, ConfigError> {
        let text = self.text(name);
        let number = go_integer(text).expect("numbers are checked when they are given");
        T::try_from(number).map_err(|_| {
            ConfigError::Usage(format!(
                "invalid value {text:?} for flag -{name}: value out of range"
            ))
        })
    }

    /// The parts of a comma-separated value, without blanks.
    pub(crate) fn list(&self, name: &str) -> Vec<String> {
        let parts = self.text(name).split(',').map(str::trim).filter(|part| !part.is_empty());
        parts.map(str::to_owned).collect()
    }

    /// Takes a value, if it has the shape the table asks for.
    pub(crate) fn put(
        &mut self,
        flag: &'static Flag,
        value: String,
        source: Source<'_>,
    ) -> Result<(), ConfigError> {
        if let Source::Env(key) | Source::File(key) = source
            && let Some(reason) = reason_to_ignore(flag, &value)
        {
            self.warnings.push(format!("{key} is ignored: {reason}"));
            return Ok(());
        }

        if let Err(reason) = shape(flag, &value) {
            return Err(match source {
                Source::Flag if flag.kind == Kind::Switch => ConfigError::Usage(format!(
                    "invalid boolean value {value:?} for -{}: {reason}",
                    flag.name
                )),
                Source::Flag => ConfigError::Usage(format!(
                    "invalid value {value:?} for flag -{}: {reason}",
                    flag.name
                )),
                Source::Env(key) => {
                    ConfigError::Invalid(format!("invalid value {value:?} for {key}: {reason}"))
                }
                // A wrongly indented line, perhaps with a password, continues the value above it.
                Source::File(key) => ConfigError::Invalid(format!(
                    "invalid value for {key} in the configuration file: {}",
                    reason_without_value(flag, &reason)
                )),
            });
        }

        // The last value of a repeated flag counts, even if it is the default.
        if let Support::Renamed(successor) = flag.support {
            self.renamed.remove(successor);
        }
        let said = OptionName(flag, source);
        match flag.support {
            Support::Works => {}
            _ if same(flag, &value, flag.default) => {}
            Support::Idle(reason) => {
                self.warnings.extend(table::deprecation_warning(flag.name).map(str::to_owned));
                self.warnings.push(format!("{said} changes nothing: {reason}"));
            }
            Support::Renamed(successor) => {
                self.warnings.push(match line(successor).support {
                    Support::Idle(reason) => format!("{said} changes nothing: {reason}"),
                    _ => format!("{said} is now --{successor}"),
                });
                self.renamed.insert(successor, value.clone());
            }
            Support::Gate(gate) => {
                self.warnings.push(format!("{said} is now --feature-gates={gate}={value}"));
            }
            Support::Dead => {
                self.warnings.push(format!("{said} changes nothing, nor does it in etcd"))
            }
        }

        // Repeated feature gates add up. For any other flag the last value counts.
        let value = match self.values.remove(flag.name) {
            Some(before) if flag.name == "feature-gates" => format!("{before},{value}"),
            _ => value,
        };
        self.values.insert(flag.name, value);
        Ok(())
    }
}

/// Displays an option as the user wrote it.
struct OptionName<'a>(&'static Flag, Source<'a>);

impl fmt::Display for OptionName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.1 {
            Source::Flag => write!(f, "--{}", self.0.name),
            Source::Env(key) | Source::File(key) => f.write_str(key),
        }
    }
}

/// Reads the command line.
pub(crate) fn from_args(args: impl Iterator<Item = String>) -> RawOptions {
    let mut options = RawOptions::default();
    let mut args = args.peekable();
    while !options.help
        && let Some(arg) = args.next()
    {
        if let Err(error) = take_flag(&mut options, &arg, &mut args) {
            options.refuse(error);
        }
    }
    options
}

/// Reads one flag, whose value may be the next of `args`.
fn take_flag(
    options: &mut RawOptions,
    arg: &str,
    args: &mut Peekable<impl Iterator<Item = String>>,
) -> Result<(), ConfigError> {
    let Some(body) = arg.strip_prefix('-').filter(|body| !body.is_empty()) else {
        return Err(ConfigError::Invalid(match arg {
            "gateway" | "grpc-proxy" => {
                format!("{arg}: etcd's proxies are not part of this program")
            }
            _ => format!(
                "{arg:?} is not a valid flag: `store` alone starts a server, `store \
                 --help` lists the flags and sub-commands"
            ),
        }));
    };
    if body == "-" {
        // Go ends the flags here; whatever follows is a stray word.
        return args.next().map_or(Ok(()), |stray| {
            Err(ConfigError::Invalid(format!("{stray:?} is not a valid flag")))
        });
    }
    let body = body.strip_prefix('-').unwrap_or(body);
    if body.starts_with(['-', '=']) {
        return Err(ConfigError::Usage(format!("bad flag syntax: {arg}")));
    }
    let (name, inline) = match body.split_once('=') {
        Some((name, value)) => (name, Some(value.to_owned())),
        None => (body, None),
    };
    if name == "help" || name == "h" {
        options.help = true;
        return Ok(());
    }

    let Some(flag) = table::find(name) else {
        // The unknown flag's value is no second error, and may be a secret.
        args.next_if(|next| {
            inline.is_none() && (!next.starts_with('-') || go_integer(next).is_some())
        });
        let hint = replacement(name).map_or_else(|| nearest(name), |advice| format!(" ({advice})"));
        return Err(ConfigError::Usage(format!("flag provided but not defined: -{name}{hint}")));
    };
    let value = match inline {
        Some(value) => value,
        None if flag.kind == Kind::Switch => "true".to_owned(),
        None => args
            .next()
            .ok_or_else(|| ConfigError::Usage(format!("flag needs an argument: -{name}")))?,
    };
    options.put(flag, value, Source::Flag)
}

/// Adds what the environment says. `given` must hold the command line already.
pub(crate) fn add_env(options: &mut RawOptions, env: impl Iterator<Item = (String, String)>) {
    let typed: Vec<&str> = options.values.keys().copied().collect();
    let env: Vec<(String, String)> = env.collect();
    let has_backup = options.set("backup-url").is_some()
        || env.iter().any(|(key, value)| key == "ETCD_BACKUP_URL" && !value.is_empty());

    for (key, value) in env {
        let Some(rest) = key.strip_prefix("ETCD_") else { continue };
        if value.is_empty() || key == "ETCD_UNSUPPORTED_ARCH" {
            continue;
        }
        let name = rest.to_ascii_lowercase().replace('_', "-");
        let known =
            table::find(&name).filter(|flag| flag.name != "version" && env_name(flag) == key);
        let Some(flag) = known else {
            // Never log its value: it may be a secret meant for another program.
            options.warnings.push(format!("unrecognized environment variable {key}"));
            continue;
        };
        // Backup scripts around etcd have variables of their own, like `ETCD_BACKUP_RETENTION=7`.
        if table::is_in(table::BACKUP, flag) && !has_backup {
            options.warnings.push(format!("{key} is ignored: there is no --backup-url"));
            continue;
        }
        if typed.contains(&flag.name) {
            options.refuse(ConfigError::Invalid(format!(
                "conflicting environment variable {key} is shadowed by the command-line flag \
                 --{name} (unset the one or leave out the other)"
            )));
        } else if let Err(error) = options.put(flag, value, Source::Env(&key)) {
            options.refuse(error);
        }
    }
}

/// Why the variable or key of a dropped flag is ignored, where the flag itself would be refused.
/// etcd 3.7 and our release 0.2.0 start with such variables and keys.
fn reason_to_ignore(flag: &Flag, value: &str) -> Option<&'static str> {
    if matches!(flag.name, "proxy" | "discovery") && value != flag.default {
        Some(table::NO_V2)
    } else if table::is_in(table::DROPPED, flag) && shape(flag, value).is_err() {
        Some("its value is invalid")
    } else {
        None
    }
}

/// The variable of a flag.
pub(crate) fn env_name(flag: &Flag) -> String {
    format!("ETCD_{}", flag.name.to_ascii_uppercase().replace('-', "_"))
}

fn line(name: &str) -> &'static Flag {
    table::find(name).expect("only flags of the table are asked for")
}

/// Whether a value looks as it must, or what is wrong with it.
fn shape(flag: &Flag, value: &str) -> Result<(), String> {
    let fits = match flag.kind {
        Kind::Text | Kind::List if flag.name == "feature-gates" => {
            return FeatureGates::parse(value).map(drop);
        }
        Kind::Text | Kind::List if flag.name == "cors" => return Allowed::origins(value).map(drop),
        Kind::Text | Kind::List => true,
        Kind::Switch => go_bool(value).is_some(),
        Kind::Count | Kind::Integer if is_too_large(value) => {
            return Err("value out of range".to_owned());
        }
        Kind::Count => go_integer(value).is_some_and(|number| number >= 0),
        Kind::Integer => go_integer(value).is_some(),
        Kind::Time => duration::parse(value).is_some(),
        Kind::Urls if value.is_empty() => true,
        Kind::Urls => return Url::parse_list(value).map(drop),
        Kind::Choice(all) if all.contains(&value) => true,
        Kind::Choice(all) => return Err(format!("it must be one of {}", all.join(", "))),
    };
    if fits { Ok(()) } else { Err("parse error".to_owned()) }
}

/// Replaces those reasons of [`shape`] that quote the value.
fn reason_without_value<'a>(flag: &Flag, reason: &'a str) -> &'a str {
    match (flag.kind, flag.name) {
        (Kind::Urls, _) => "URLs must be like http[s]://HOST:PORT or unix[s]://PATH",
        (_, "feature-gates") => "each must be NAME=true or NAME=false, with a known name",
        (_, "cors") => "origins must be like https://example.com",
        _ => reason,
    }
}

/// Whether a value is a number, only beyond 64 bits.
fn is_too_large(value: &str) -> bool {
    let digits = value.strip_prefix('-').unwrap_or(value);
    let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    is_number && go_integer(value).is_none() && digits.len() > 18
}

/// Whether two values of a flag mean the same.
fn same(flag: &Flag, one: &str, other: &str) -> bool {
    match flag.kind {
        Kind::Switch => go_bool(one) == go_bool(other),
        Kind::Count | Kind::Integer => go_integer(one) == go_integer(other),
        Kind::Time => duration::parse(one) == duration::parse(other),
        _ => one == other,
    }
}

/// The spellings Go's `strconv.ParseBool` takes.
pub(crate) fn go_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

/// A whole number as Go's flags read it: decimal, `0x`, `0o` or `0` and `0b`, with underscores
/// between digits of the prefixed ones.
fn go_integer(text: &str) -> Option<i128> {
    let (negative, digits) = match text.strip_prefix('-') {
        Some(rest) => (true, rest),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };
    let lower = digits.to_ascii_lowercase();
    let prefixes = [("0x", 16), ("0o", 8), ("0b", 2)];
    let prefixed =
        prefixes.iter().find_map(|(prefix, base)| Some((lower.strip_prefix(prefix)?, *base)));
    let (body, base) = match prefixed {
        Some(found) => found,
        None if lower.len() > 1 && lower.starts_with('0') => (&lower[1..], 8),
        None => (lower.as_str(), 10),
    };
    let body = if base == 10 { body.to_owned() } else { body.replace('_', "") };
    if !body.starts_with(|c: char| c.is_ascii_alphanumeric()) {
        return None;
    }
    // Nothing that a flag takes is beyond 64 bits.
    let number = i128::from(u64::from_str_radix(&body, base).ok()?);
    Some(if negative { -number } else { number })
}

/// ` (did you mean -x?)` for a name that is one slip away from a real one.
fn nearest(name: &str) -> String {
    table::groups()
        .flat_map(|(_, flags)| flags)
        .filter(|flag| flag.support == Support::Works && !flag.help.is_empty())
        .map(|flag| (distance(name, flag.name), flag.name))
        .min()
        .filter(|(distance, _)| *distance <= 2)
        .map_or_else(String::new, |(_, near)| format!(" (did you mean -{near}?)"))
}

/// What to use in place of a flag that only the program `orchestrator` has.
fn replacement(name: &str) -> Option<&'static str> {
    match name.strip_prefix("backup-s3-")? {
        // The cluster stores its `--backup-*` flags, so none of them may hold a secret.
        "access-key" | "secret-key" | "session-token" => {
            Some("use --backup-s3-credentials-file, or the variables AWS_*")
        }
        "bucket-lookup-type" => {
            Some("for dns, use --backup-s3-virtual-hosted and put the bucket into the endpoint")
        }
        "skip-ssl-verify" => Some("name the server's CA in --backup-s3-ca-file"),
        "timeout" => Some("the timeout of a request to S3 is fixed"),
        _ => None,
    }
}

/// Edits between two names (Levenshtein).
fn distance(from: &str, to: &str) -> usize {
    let mut row: Vec<usize> = (0..=to.len()).collect();
    for (i, a) in from.bytes().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, b) in to.bytes().enumerate() {
            let replaced = diagonal + usize::from(a != b);
            diagonal = row[j + 1];
            row[j + 1] = replaced.min(diagonal + 1).min(row[j] + 1);
        }
    }
    row[to.len()]
}
