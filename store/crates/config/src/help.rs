//! What `--help` prints: the table, in etcd's layout. `-h` prints one screen.

use super::gates::FeatureGates;
use super::table::{self, Flag, Kind, Support};

const USAGE: &str = "\
store: a key-value server that speaks etcd's v3 API

Usage:

  store [flags]
    Start a server. One or two dashes, `=` or a space before the value; booleans need `=`.
    Every flag is also a variable: --data-dir is ETCD_DATA_DIR. Giving an option both ways is
    an error. The experimental flags of etcd 3.4 to 3.6 set their successors.

  store --config-file FILE
    Take everything from a YAML file with etcd's keys, and look at nothing else. Durations are
    whole nanoseconds there.

  store --version | -h | --help

Try:

  store --data-dir /tmp/store &
  etcdctl put greeting hello && etcdctl get greeting
";

const BRIEF_HEAD: &str = "\
store: a key-value server that speaks etcd's v3 API

Usage: store [FLAGS], or store COMMAND

Examples:
  store --data-dir data                        a server at localhost:2379
  store --data-dir data --backup-url /backups  with a continuous backup
  store snapshot restore FILE --data-dir new   a data directory from a backup

Flags:
";

/// The flags that most people need.
const BRIEF_FLAGS: [(&str, &str, &str); 10] = [
    ("name", "NAME", "Name of this member"),
    ("data-dir", "DIR", "Where data live"),
    ("listen-client-urls", "URLS", "Where clients connect"),
    ("advertise-client-urls", "URLS", "The client URLs that others are told"),
    ("listen-peer-urls", "URLS", "Where other members connect"),
    ("initial-advertise-peer-urls", "URLS", "The peer URLs that others are told"),
    ("initial-cluster", "NAME=URL,...", "The members at the first start"),
    ("auto-compaction-retention", "TIME", "How much history to keep, such as 1h"),
    ("backup-url", "URL", "Back up to a folder or s3://BUCKET/FOLDER"),
    ("config-file", "FILE", "Take all flags from a YAML file"),
];

/// What is said about the sub-commands.
pub const SUB_COMMANDS: &str = "\
Sub-commands, for data that no server is using (`store COMMAND --help`):

  snapshot status FILE         what a backup holds; checks all of it
  snapshot restore FILE        makes a data directory from a backup
  snapshot restore --backup-url URL [--revision N | --time T]
                               the same from a continuous backup
  backup ls, backup verify     what a continuous backup holds; proves that it can be restored
  import SOURCE                takes over etcd's backup, or its stopped data directory
  move check, move prepare     beside a running etcd: what stops a take-over; converts ahead
  export FILE                  writes a backup that etcd can restore
  verify                       checks the log and the database
  repair                       shows what a damaged log would lose, and cuts it on demand
  repair --from-peers          sets a member's data aside; its next start fetches the cluster's
  defrag                       gives back space that the database does not need
  hashkv PATH                  digest of the history, equal among members
  dump-log, dump-db            what is stored, for people
  version                      this program's, and the API's
";

/// The whole text.
pub(crate) fn text() -> String {
    let mut text = format!("{USAGE}\n{}", SUB_COMMANDS);
    for (title, flags) in listed() {
        text.push_str(&format!("\n{title}:\n"));
        text.extend(flags.into_iter().map(entry));
    }
    text.push_str("\nFeature gates:\n");
    for (name, stage, on) in FeatureGates::default().iter() {
        text.push_str(&format!("  {name}=true|false ({}, default {on})\n", stage.as_str()));
    }
    text.push_str("  AllAlpha, AllBeta: all gates of a stage that are not named themselves\n");
    text.push_str("\nAccepted for compatibility with etcd, and without effect:\n");
    for (why, names) in idle() {
        text.push_str(&format!("  {why}:\n"));
        text.extend(names.iter().map(|name| format!("    --{name}\n")));
    }
    text
}

/// The text of `-h`.
pub(crate) fn brief() -> String {
    let rows = BRIEF_FLAGS.map(|(name, value, help)| [format!("  --{name} {value}"), help.into()]);
    let flags = base::table::render_separated(rows, "  ", usize::MAX);
    format!("{BRIEF_HEAD}{flags}\n--help has all flags, with those for TLS, and the commands.\n")
}

/// The options that have an effect, by their groups.
pub(crate) fn listed() -> impl Iterator<Item = (&'static str, Vec<&'static Flag>)> {
    let works = |flag: &&Flag| flag.support == Support::Works && !flag.help.is_empty();
    let groups =
        table::groups().map(move |(title, all)| (title, Vec::from_iter(all.iter().filter(works))));
    groups.filter(|(_, flags)| !flags.is_empty())
}

/// The options that change nothing, by the reason.
pub(crate) fn idle() -> Vec<(&'static str, Vec<&'static str>)> {
    let mut reasons: Vec<(&str, Vec<&str>)> = Vec::new();
    for flag in table::groups().flat_map(|(_, flags)| flags) {
        let Support::Idle(why) = flag.support else { continue };
        match reasons.iter_mut().find(|(reason, _)| *reason == why) {
            Some((_, names)) => names.push(flag.name),
            None => reasons.push((why, vec![flag.name])),
        }
    }
    reasons
}

fn entry(flag: &Flag) -> String {
    let default = match (flag.default, flag.kind) {
        ("false", Kind::Switch) => String::new(),
        (default, _) => format!(" '{default}'"),
    };
    format!("  --{}{default}\n    {}\n", flag.name, flag.help)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_brief_help_fits_a_screen_and_names_flags_that_work() {
        let text = brief();
        assert!(text.lines().count() <= 24 && text.lines().all(|line| line.len() <= 84), "{text}");
        for (name, ..) in BRIEF_FLAGS {
            assert_eq!(table::find(name).map(|flag| flag.support), Some(Support::Works), "{name}");
        }
    }
}
