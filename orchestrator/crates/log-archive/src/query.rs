//! What a search asks for, as the API server sends it to the kubelets, and its compiled form.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use regex::bytes::{Regex, RegexBuilder};
use serde::{Deserialize, Serialize};

use crate::Level;
use crate::block::Block;
use crate::found::Key;
use crate::stream::{Line, Source, nanoseconds};
use object_model::LabelSelector;

/// The bound of a compiled pattern, and of its cache on each thread. `\w{64}` takes most of it.
const PATTERN_BYTES_MAX: usize = 4 << 20;
/// Nearly all patterns that people write take less.
const SMALL_PATTERN_BYTES: usize = 512 << 10;

/// A search. An empty text selects all.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Query {
    /// What the user may read, by the uids of namespaces; `None` for all.
    pub grants: Option<BTreeMap<String, Grant>>,
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's name.
    pub pod: String,
    /// The pod's uid.
    pub uid: String,
    /// The container's name.
    pub container: String,
    /// One of the pod's [owners](Source::owners).
    pub owner: String,
    /// Of the pod's labels.
    pub label_selector: String,
    /// A regular expression that the line contains.
    pub grep: String,
    /// Of `grep`.
    pub ignore_case: bool,
    /// The least level.
    pub level: Option<Level>,
    /// The first time, in nanoseconds since 1970.
    pub since: Option<i64>,
    /// The last time.
    pub until: Option<i64>,
    /// Only matches before this one, which was the oldest of the page before.
    pub before: Option<Key>,
    /// The lines of its stream that come with a match, before it and after it.
    pub context: usize,
    /// The number of matches.
    pub limit: usize,
    /// Counts all matches, in at most so many buckets.
    pub histogram: Option<usize>,
    /// Goes on with new lines.
    pub follow: bool,
}

/// The pods of a namespace whose logs a user may read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Grant {
    /// All of them.
    All,
    /// Those of these names.
    Named(BTreeSet<String>),
}

/// A query that is checked and ready to run.
#[derive(Debug, Clone)]
pub struct Search {
    pub(crate) query: Query,
    pub(crate) times: RangeInclusive<i64>,
    selector: LabelSelector,
    pattern: Option<Regex>,
    weight: usize,
    /// The pattern means the same within a block as on a line alone.
    scans_blocks: bool,
}

impl Query {
    /// Whether a match belongs to the page that is asked for, or to an older one.
    pub fn reaches(&self, key: Key) -> bool {
        self.before.is_none_or(|before| key < before)
    }
}

impl Search {
    /// Fails with a message for the user if the selector or the pattern is malformed.
    pub fn new(query: Query) -> Result<Self, String> {
        let selector =
            LabelSelector::parse(&query.label_selector).map_err(|status| status.message)?;
        let mut pattern = RegexBuilder::new(&query.grep);
        pattern.case_insensitive(query.ignore_case).multi_line(true).crlf(true);
        pattern.dfa_size_limit(PATTERN_BYTES_MAX);
        let mut build = |bytes| (!query.grep.is_empty()).then(|| pattern.size_limit(bytes).build());
        let (pattern, weight) = match build(SMALL_PATTERN_BYTES).transpose() {
            Err(regex::Error::CompiledTooBig(_)) => {
                (build(PATTERN_BYTES_MAX).transpose(), PATTERN_BYTES_MAX / SMALL_PATTERN_BYTES)
            }
            small => (small, 1),
        };
        let pattern = pattern.map_err(|error| format!("grep: {error}"))?;
        let clears_flag =
            |group: &str| group.split([':', ')']).next().is_some_and(|flags| flags.contains('-'));
        let scans_blocks = ![r"\A", r"\z", r"\r"].iter().any(|escape| query.grep.contains(escape))
            && !query.grep.split("(?").skip(1).any(clears_flag);
        let times = query.since.unwrap_or(i64::MIN)..=query.until.unwrap_or(i64::MAX);
        Ok(Self { query, times, selector, pattern, weight, scans_blocks })
    }

    /// For how many ordinary searches it counts, by the size of its pattern.
    pub fn weight(&self) -> usize {
        self.weight
    }

    /// What it was made of.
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
        self.times.contains(&nanoseconds(line.time))
            && line.level >= self.query.level
            && self.pattern.as_ref().is_none_or(|pattern| pattern.is_match(line.text.as_bytes()))
    }

    /// Whether a block with this text may have a match.
    pub(crate) fn may_match(&self, text: &[u8]) -> bool {
        !self.scans_blocks || self.pattern.as_ref().is_none_or(|pattern| pattern.is_match(text))
    }

    /// The indexes of the lines that match.
    pub(crate) fn matches_in(&self, block: &Block) -> Vec<usize> {
        let mut scanner = self.pattern.as_ref().filter(|_| self.scans_blocks);
        let mut found = Vec::new();
        let mut index = 0;
        while index < block.heads.len() {
            if let Some(pattern) = scanner {
                let Some(hit) = pattern.find_at(&block.text, block.offset(index)) else { break };
                index = block.index_at(hit.start());
                // Matches that span lines could make each scan reach the block's end.
                scanner = scanner.filter(|_| hit.end() < block.offset(index + 1));
            }
            if self.times.contains(&block.heads[index].time)
                && self.query.level.is_none_or(|least| block.level(index) >= Some(least))
                && self
                    .pattern
                    .as_ref()
                    .is_none_or(|pattern| pattern.is_match(block.text_of(index)))
            {
                found.push(index);
            }
            index += 1;
        }
        found
    }
}
