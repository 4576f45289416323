//! Which settings are secrets, and whether other users can read them.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use clap::error::{ContextKind, ContextValue, ErrorKind};

use super::file::Setting;

/// Whether every value of the flag with this long name is a secret.
pub(super) fn is_secret_flag(long: &str) -> bool {
    ["secret-key", "token", "password", "-header"].iter().any(|end| long.ends_with(end))
}

/// Whether the flag takes secrets, or its value is a URL with credentials.
pub(in crate::cli) fn is_secret(long: &str, value: &str) -> bool {
    let authority = value.split_once("://").and_then(|(_, rest)| rest.split('/').next());
    !value.is_empty() && is_secret_flag(long) || authority.is_some_and(|host| host.contains('@'))
}

/// Stands for a secret.
pub(super) const HIDDEN: &str = "<hidden>";

/// The value, or a placeholder if it may be a secret, as the query of a URL may be.
pub(super) fn hide(long: &str, value: String) -> String {
    let has_query = value.contains("://") && value.contains('?');
    let is_hidden = is_secret(long, &value) || has_query || long.ends_with("access-key");
    if is_hidden { HIDDEN.to_owned() } else { value }
}

/// Keeps the parser's error from quoting a value that may be a secret.
pub(in crate::cli) fn hide_invalid_value(error: &mut clap::Error) {
    if error.kind() != ErrorKind::ValueValidation {
        return;
    }
    let text = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    let usage = text(ContextKind::InvalidArg);
    let value = text(ContextKind::InvalidValue);

    // The usage reads `--log-sink <URL>`.
    let long = usage.trim_start_matches('-').split([' ', '[', '=']).next().unwrap_or_default();
    // A mistyped URL may lack its scheme, or have a slash in its password.
    let has_password = value.rsplit_once('@').is_some_and(|(user, _)| user.contains(':'));
    let shown = if has_password { HIDDEN.to_owned() } else { hide(long, value) };
    error.insert(ContextKind::InvalidValue, ContextValue::String(shown));
}

/// A warning for each file that shows a secret to every user, also one that a later file replaces.
pub(super) fn warnings(settings: &[Setting]) -> Vec<String> {
    let secrets = settings
        .iter()
        .filter(|setting| setting.values.iter().any(|value| is_secret(&setting.key, value)));
    let files = BTreeMap::from_iter(secrets.map(|setting| (&setting.file, &setting.key)));
    let warnings = files.into_iter().filter(|(file, _)| is_public(file)).map(|(file, key)| {
        let file = host::root::quote(&file.to_string_lossy());
        format!("every user of this machine can read {key} in {file}; run: chmod o= {file}")
    });
    warnings.collect()
}

/// Whether others may read the file, and enter all folders above it.
fn is_public(file: &Path) -> bool {
    let allows = |path: &Path, bit: u32| path.metadata().is_ok_and(|found| found.mode() & bit != 0);
    file.canonicalize().is_ok_and(|file| {
        allows(&file, 0o004) && file.ancestors().skip(1).all(|folder| allows(folder, 0o001))
    })
}
