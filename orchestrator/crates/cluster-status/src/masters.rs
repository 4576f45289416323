//! The masters of a cluster that has several: which serve, and how many more may fail.

use std::collections::{BTreeMap, BTreeSet};

use crate::{Health, Line};
use join::version::{self, Version};
use registry::key;
use store_client::{Range, Store};

const SUBJECT: &str = "masters";

/// What the store says of its masters.
#[derive(Debug, Default)]
struct Masters {
    versions: BTreeMap<String, Version>,
    /// Those whose API server runs.
    serving: BTreeSet<String>,
    /// The one that runs the controllers.
    leader: Option<String>,
    /// The members of the store that vote.
    voters: usize,
}

/// Nothing for a single master.
pub(crate) async fn lines(store: &Store) -> anyhow::Result<Vec<Line>> {
    let versions = version::of_masters(store).await?;
    if versions.len() < 2 {
        return Ok(Vec::new());
    }
    let servers = store.range(&Range::prefix(key::API_SERVERS)).await?.entries;
    let serving = servers.iter().filter_map(|server| {
        let name = str::from_utf8(&server.key).ok()?.strip_prefix(key::API_SERVERS)?;
        Some(name.rsplit_once(':')?.0.to_owned())
    });
    let candidates = store.range(&Range::prefix(key::election("controllers"))).await?.entries;
    let leader = candidates.iter().min_by_key(|candidate| candidate.create_revision);
    let leader = leader.map(|leader| String::from_utf8_lossy(&leader.value).into_owned());
    let voters = store.member_list(false).await?.iter().filter(|member| !member.is_learner).count();
    Ok(Masters { versions, serving: serving.collect(), leader, voters }.judge())
}

impl Masters {
    fn judge(&self) -> Vec<Line> {
        let names = self.versions.keys().map(String::as_str);
        let (up, down): (Vec<_>, Vec<_>) = names.partition(|name| self.serving.contains(*name));
        let mut lines = Vec::from_iter(down.iter().map(|name| {
            let remedy = format!("start it, or run: orchestrator node remove {name}");
            Health::Problem.line(SUBJECT, format!("{name} does not serve; {remedy}"))
        }));
        let serve = format!("{} of {} serve ({})", up.len(), self.versions.len(), up.join(", "));
        lines.push(match &self.leader {
            Some(leader) => Health::Ok.line(SUBJECT, format!("{serve}; {leader} leads")),
            None => Health::Problem.line(SUBJECT, format!("{serve}; none runs the controllers")),
        });
        let first = self.versions.values().next();
        if self.versions.values().any(|version| Some(version) != first) {
            let all = self.versions.iter().map(|(name, version)| format!("{name} {version}"));
            let text = format!("an upgrade is unfinished: {}", Vec::from_iter(all).join(", "));
            lines.push(Health::Warning.line(SUBJECT, text));
        }
        // Otherwise the store runs apart from the masters.
        if self.voters == self.versions.len() {
            let majority = self.voters / 2 + 1;
            let needed = format!("{majority} of {} members are needed", self.voters);
            lines.push(match up.len().saturating_sub(majority) {
                0 => Health::Warning.line("quorum", format!("{needed}; none may fail")),
                spare => Health::Ok.line("quorum", format!("{needed}; {spare} may fail")),
            });
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_master_is_named_and_leaves_no_margin() {
        let versions = ["a", "b", "c"].map(|name| (name.to_owned(), Version::current())).into();
        let serving = ["a", "c"].map(str::to_owned).into();
        let lines = Masters { versions, serving, leader: Some("c".into()), voters: 3 }.judge();
        assert_eq!(
            Vec::from_iter(lines.iter().map(|line| (line.health, line.text.as_str()))),
            [
                (Health::Problem, "b does not serve; start it, or run: orchestrator node remove b"),
                (Health::Ok, "2 of 3 serve (a, c); c leads"),
                (Health::Warning, "2 of 3 members are needed; none may fail"),
            ]
        );
    }
}
