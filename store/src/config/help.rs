//! What `--help` prints: the table, in etcd's layout.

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
pub(super) fn text() -> String {
    let mut text = format!("{USAGE}\n{}", SUB_COMMANDS);
    for (title, flags) in table::groups() {
        let works = |flag: &&Flag| flag.support == Support::Works && !flag.help.is_empty();
        if flags.iter().any(|flag| works(&flag)) {
            text.push_str(&format!("\n{title}:\n"));
        }
        text.extend(flags.iter().filter(works).map(entry));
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

/// The options that change nothing, by the reason.
fn idle() -> Vec<(&'static str, Vec<&'static str>)> {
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
