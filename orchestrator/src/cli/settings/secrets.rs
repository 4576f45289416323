//! Which settings are secrets, and whether other users can read them.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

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
