//! What a search asks for, as the API server sends it to the kubelets, and its compiled form.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use regex::bytes::Regex;
use serde::{Deserialize, Serialize};

use object_model::LabelSelector;

use crate::archive::Level;
use crate::archive::block::Block;
use crate::archive::escapes::{has_escapes, without_escapes};
use crate::archive::found::Key;
use crate::archive::pattern::{Pattern, compile};
use crate::archive::stream::{Line, Source, nanoseconds};

/// A pattern with one of these looks for escape sequences, and sees the lines as they were written.
const NAMES_OF_ESC: [&str; 4] = ["\x1b", r"\x1b", r"\u001b", "{1b}"];

/// The parameters of a search. A filter that is an empty string selects everything.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Query {
    /// What the user may read, by the uids of namespaces; `None` for all.
    pub grants: Option<BTreeMap<String, Grant>>,
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's name.
    pub pod: String,
    /// A regular expression that the pod's name contains.
    pub pod_pattern: String,
    /// The pod's uid.
    pub uid: String,
    /// The container's name.
    pub container: String,
    /// One of the pod's [owners](Source::owners).
    pub owner: String,
    /// A selector of the pod's labels.
    pub label_selector: String,
    /// A regular expression that the line contains. The rest of its entry comes as context.
    pub grep: String,
    /// A regular expression that the line does not contain.
    pub exclude: String,
    /// Whether `grep` and `exclude` ignore case.
    pub ignore_case: bool,
    /// The least severe level that matches.
    pub level: Option<Level>,
    /// The earliest time of a match, in nanoseconds since 1970.
    pub since: Option<i64>,
    /// The latest time of a match.
    pub until: Option<i64>,
    /// The oldest match of the previous page. Only older matches are returned.
    pub before: Option<Key>,
    /// How many lines of its stream come with a match, on each side.
    pub context: usize,
    /// The most matches to return.
    pub limit: usize,
    /// Counts all matches, in at most so many buckets.
    pub histogram: Option<usize>,
    /// Whether the search goes on with new lines.
    pub follow: bool,
}

/// The pods of a namespace whose logs a user may read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Grant {
    /// All pods of the namespace.
    All,
    /// The pods with these names.
    Named(BTreeSet<String>),
}

/// A query that is checked and ready to run.
#[derive(Debug, Clone)]
pub struct Search {
    pub(crate) query: Query,
    pub(crate) times: RangeInclusive<i64>,
    selector: LabelSelector,
    pod_pattern: Option<Regex>,
    pattern: Option<Pattern>,
    exclude: Option<Pattern>,
    weight: usize,
    /// The pattern means the same within a block as on a line alone.
    scans_blocks: bool,
    /// The patterns see the lines without their escape sequences.
    drops_escapes: bool,
}

impl Query {
    /// Whether a match belongs to the page that is asked for, or to an older one.
    pub fn reaches(&self, key: Key) -> bool {
        self.before.is_none_or(|before| key < before)
    }

    /// The names of its filters that the first release of the search did not have. A server of that
    /// release ignores them, so an answer counts only if it begins by confirming them.
    pub fn newer_filters(&self) -> Vec<String> {
        let filters = [("podPattern", &self.pod_pattern), ("exclude", &self.exclude)];
        let used = filters.into_iter().filter(|(_, value)| !value.is_empty());
        used.map(|(name, _)| name.to_owned()).collect()
    }
}

impl Search {
    /// Compiles a query. Fails with a message for the user if the selector or a pattern is malformed.
    pub fn new(query: Query) -> Result<Self, String> {
        let selector =
            LabelSelector::parse(&query.label_selector).map_err(|status| status.message)?;
        let mut weight = 1;
        let pattern = Pattern::new("grep", &query.grep, query.ignore_case, &mut weight)?;
        let exclude = Pattern::new("exclude", &query.exclude, query.ignore_case, &mut weight)?;
        let pod_pattern = compile("podPattern", &query.pod_pattern, false, &mut weight)?;

        let patterns = [&*query.grep, &query.exclude].concat().to_ascii_lowercase();
        let drops_escapes =
            !patterns.is_empty() && !NAMES_OF_ESC.iter().any(|name| patterns.contains(name));

        // These escapes, and flags such as `(?-m)`, match differently in a text of many lines.
        let clears_flag =
            |group: &str| group.split([':', ')']).next().is_some_and(|flags| flags.contains('-'));
        let scans_blocks = ![r"\A", r"\z", r"\r"].iter().any(|escape| query.grep.contains(escape))
            && !query.grep.split("(?").skip(1).any(clears_flag);

        let times = query.since.unwrap_or(i64::MIN)..=query.until.unwrap_or(i64::MAX);
        Ok(Self {
            query,
            times,
            selector,
            pod_pattern,
            pattern,
            exclude,
            weight,
            scans_blocks,
            drops_escapes,
        })
    }

    /// For how many ordinary searches this one counts, by the size of its patterns.
    pub fn weight(&self) -> usize {
        self.weight
    }

    /// The query that this search was compiled from.
    pub fn query(&self) -> &Query {
        &self.query
    }

    /// Whether the user asks for a stream, and may read it.
    pub(crate) fn selects(&self, source: &Source) -> bool {
        let Query { grants, namespace, pod, uid, container, owner, .. } = &self.query;
        let is_granted = grants.as_ref().is_none_or(|all| match all.get(&source.namespace_uid) {
            Some(Grant::All) => true,
            Some(Grant::Named(pods)) => pods.contains(&source.pod),
            None => false,
        });

        let is = |wanted: &str, own: &str| wanted.is_empty() || wanted == own;
        is_granted
            && is(namespace, &source.namespace)
            && is(pod, &source.pod)
            && self
                .pod_pattern
                .as_ref()
                .is_none_or(|pattern| pattern.is_match(source.pod.as_bytes()))
            && is(uid, &source.uid)
            && is(container, &source.container)
            && (owner.is_empty() || source.owners.contains(owner))
            && self
                .selector
                .requirements
                .iter()
                .all(|rule| rule.matches(source.labels.get(&rule.key)))
    }

    pub(crate) fn matches(&self, line: &Line) -> bool {
        let text = line.text.as_bytes();
        let text = if self.drops_escapes { without_escapes(text) } else { text.into() };
        self.times.contains(&nanoseconds(line.time))
            && line.level >= self.query.level
            && self.matches_text(&text)
    }

    /// Whether a match comes with the rest of its entry, such as a stack trace. A level needs no
    /// such help, since all lines of an entry have it.
    pub(crate) fn shows_entries(&self) -> bool {
        self.pattern.is_some()
    }

    /// The pattern, if it can run over the text of a whole block.
    fn block_pattern(&self) -> Option<&Pattern> {
        if self.scans_blocks { self.pattern.as_ref() } else { None }
    }

    /// Whether a block with this text may have a match.
    pub(crate) fn may_match(&self, text: &[u8]) -> bool {
        let Some(pattern) = self.block_pattern() else { return true };
        self.must_drop_escapes(text)
            || pattern.regex.is_match(text)
            || pattern.may_match_fields(text)
    }

    /// The indexes of the lines that match.
    pub(crate) fn matches_in(&self, block: &Block) -> Vec<usize> {
        let plain = self.must_drop_escapes(&block.text).then(|| block.without_escapes());
        let block = plain.as_ref().unwrap_or(block);

        // A scan of the block skips to the next line that may match. It would miss a line of JSON
        // that matches only as it is shown.
        let mut scanner =
            self.block_pattern().filter(|pattern| !pattern.may_match_fields(&block.text));

        let has_patterns = self.pattern.is_some() || self.exclude.is_some();
        let mut found = Vec::new();
        let mut index = 0;
        while index < block.heads.len() {
            if let Some(pattern) = scanner {
                let Some(hit) = pattern.regex.find_at(&block.text, block.offset(index)) else {
                    break;
                };
                index = block.index_at(hit.start());
                // Matches that span lines could make each scan reach the block's end.
                if hit.end() >= block.offset(index + 1) {
                    scanner = None;
                }
            }
            if self.times.contains(&block.heads[index].time)
                && block.heads[index].level >= self.query.level
                && (!has_patterns || self.matches_text(block.text_of(index)))
            {
                found.push(index);
            }
            index += 1;
        }
        found
    }

    fn matches_text(&self, line: &[u8]) -> bool {
        self.pattern.as_ref().is_none_or(|pattern| pattern.is_match(line))
            && self.exclude.as_ref().is_none_or(|pattern| !pattern.is_match(line))
    }

    fn must_drop_escapes(&self, text: &[u8]) -> bool {
        self.drops_escapes && has_escapes(text)
    }
}
