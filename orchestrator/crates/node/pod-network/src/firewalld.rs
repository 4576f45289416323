//! firewalld, which locks its table: what must pass goes into its zone `trusted`, by `firewall-cmd`.
//!
//! Only its runtime state is changed, so a reload undoes it and it is done again. All calls block.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use crate::{NetworkError, kernel, programs};

pub(crate) const TABLE: &str = "firewalld";
pub(crate) const PROGRAM: &str = "firewall-cmd";
/// The sources that we have added, a line each: the administrator's own must stay.
const RECORD: &str = "trusted-sources";

/// Whether firewalld filters on this host, and can be asked.
pub(crate) fn runs() -> bool {
    programs::find(PROGRAM).is_some() && linux::nftables::dump::has_table(|name| name == TABLE)
}

pub(crate) fn trust_link(link: &str) -> io::Result<()> {
    trusted(&[format!("--add-interface={link}")]).map(drop)
}

/// Takes a link out of the zone, unless firewalld's configuration puts it there.
pub(crate) fn distrust_link(link: &str) {
    if trusted(&["--permanent".to_owned(), format!("--query-interface={link}")]).is_err() {
        // It fails if the administrator has chosen another zone, which is not ours to undo.
        let _ = trusted(&[format!("--remove-interface={link}")]);
    }
}

/// Makes the zone hold the `wanted` addresses and ranges, if that is `allowed`, and no others of
/// ours. `folder` holds the record.
pub(crate) fn trust_sources(
    folder: &Path,
    wanted: &BTreeSet<String>,
    allowed: bool,
) -> Result<(), NetworkError> {
    let words = |text: String| BTreeSet::from_iter(text.split_whitespace().map(str::to_owned));
    let record = folder.join(RECORD);
    let ours = match std::fs::read(&record) {
        Ok(text) => words(String::from_utf8_lossy(&text).into_owned()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => BTreeSet::new(),
        // The sources of former nodes would stay trusted for good.
        Err(error) => return Err(kernel(record.display().to_string())(error)),
    };
    if ours.is_empty() && wanted.is_empty() {
        return Ok(());
    }
    let present = words(trusted(&["--list-sources".to_owned()]).map_err(kernel(TABLE))?);
    let missing = wanted - &present;
    let stale = &(&ours & &present) - wanted;
    let flags = |flag: &str, sources: &BTreeSet<String>| {
        Vec::from_iter(sources.iter().map(|source| format!("--{flag}-source={source}")))
    };
    if !stale.is_empty() {
        trusted(&flags("remove", &stale)).map_err(kernel(TABLE))?;
    }
    if !allowed && !missing.is_empty() {
        let add = flags("add", &missing).join(" ");
        return Err(kernel(TABLE)(io::Error::other(format!(
            "it may refuse the other nodes; allow them with: {PROGRAM} --permanent --zone=trusted \
             {add}; {PROGRAM} --reload"
        ))));
    }
    let added = &(&ours & wanted) | &missing;
    if added != ours {
        let lines = Vec::from_iter(added).join("\n");
        base::file::write_atomic(&record, lines.as_bytes(), 0o644)
            .map_err(kernel(record.display().to_string()))?;
    }
    if !missing.is_empty() {
        trusted(&flags("add", &missing)).map_err(kernel(TABLE))?;
    }
    Ok(())
}

/// Runs `firewall-cmd` on the zone.
fn trusted(arguments: &[String]) -> io::Result<String> {
    let arguments = ["--zone=trusted"].into_iter().chain(arguments.iter().map(String::as_str));
    programs::run(PROGRAM, &Vec::from_iter(arguments))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sources_do_not_count_as_removed_while_their_record_cannot_be_read() {
        let dir = tempfile::tempdir().expect("a directory");
        trust_sources(dir.path(), &BTreeSet::new(), true).expect("there is nothing to remove");
        std::fs::create_dir(dir.path().join(RECORD)).expect("is made");
        assert!(trust_sources(dir.path(), &BTreeSet::new(), true).is_err());
    }
}
