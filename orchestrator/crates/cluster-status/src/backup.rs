//! Whether the store's changes and the cluster's keys reach their backup.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};

use crate::clocks::Clocks;
use crate::{Health, Line};
use cluster_store::continuous::{LAG_NORMAL, Report};
use store_client::Store;

const SUBJECT: &str = "backup";
/// A backup that is slow, and does not fail, may be so far behind before that is a problem.
const PATIENCE: SignedDuration = SignedDuration::from_secs(30);

/// Nothing unless a master has `--continuous-backup`.
pub(crate) async fn changes(store: &Store, clocks: &Clocks) -> anyhow::Result<Vec<Line>> {
    let reports = Report::read_all(store).await?;
    if reports.is_empty() {
        return Ok(Vec::new());
    }
    let leader_id = store.status().await?.leader;
    let members = store.member_list(false).await?;
    let leader = members.iter().find(|member| member.id == leader_id);
    let leader = leader.map_or("", |member| &member.name);
    let masters = members.iter().filter(|member| !member.is_learner);
    let masters = Vec::from_iter(masters.map(|member| member.name.as_str()));
    Ok(judge(&reports, &masters, leader, clocks.time_on(leader, Timestamp::now())))
}

/// `now` is by the clock of `leader`.
fn judge(
    reports: &BTreeMap<String, Report>,
    masters: &[&str],
    leader: &str,
    now: Timestamp,
) -> Vec<Line> {
    if masters.iter().all(|master| !reports.contains_key(*master)) {
        return Vec::new();
    }
    let of_leader = reports.get(leader);
    let mut lines = Vec::from_iter(of_leader.map(|report| progress(report, leader, now)));
    for &name in masters {
        let (health, text) = match reports.get(name) {
            None if name == leader => (
                Health::Problem,
                format!("no change is saved, as {name} leads and lacks --continuous-backup"),
            ),
            None => (
                Health::Warning,
                format!("{name} lacks --continuous-backup; no change is saved while it leads"),
            ),
            Some(Report { keys_error: Some(why), .. }) => (
                Health::Problem,
                format!("{name} cannot save the keys that a restore needs: {why}"),
            ),
            Some(Report { place, .. }) if of_leader.is_some_and(|other| other.place != *place) => {
                (Health::Warning, format!("{name} saves to another place, {place}"))
            }
            Some(Report { has_keys: false, .. }) => {
                (Health::Warning, format!("{name} is saving the keys that a restore needs"))
            }
            Some(_) => continue,
        };
        lines.push(health.line(SUBJECT, text));
    }
    lines.sort_by_key(|line| line.health != Health::Problem);
    lines
}

fn progress(report: &Report, leader: &str, now: Timestamp) -> Line {
    let Report { place, is_writer, behind_since, error, .. } = report;
    let since = behind_since.and_then(|second| Timestamp::from_second(second).ok());
    let behind = |since| format!("{place} is {} behind the store", api::time::age(since, now));
    let (health, text) = match (since, error) {
        _ if !is_writer => (Health::Warning, format!("{leader} is taking over {place}")),
        (None, None) => {
            (Health::Ok, format!("{place} is at most {}s behind the store", LAG_NORMAL.as_secs()))
        }
        (None, Some(why)) => (Health::Warning, format!("an attempt on {leader} has failed: {why}")),
        (Some(since), Some(why)) => (Health::Problem, format!("{}: {why}", behind(since))),
        (Some(since), None) if now.duration_since(since) < PATIENCE => {
            (Health::Warning, behind(since))
        }
        (Some(since), None) => {
            let cause = "it answers slowly or not at all, or a large snapshot is under way";
            (Health::Problem, format!("{}: {cause}", behind(since)))
        }
    };
    health.line(SUBJECT, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn well() -> Report {
        Report { place: "s3://b/".into(), is_writer: true, has_keys: true, ..Report::default() }
    }

    /// The first line for the masters `a`, which leads, and `b`, at the second 100.
    fn first(reports: &[(&str, Report)]) -> Option<(Health, String)> {
        let reports = reports.iter().map(|(name, report)| (name.to_string(), report.clone()));
        let now = Timestamp::from_second(100).expect("in range");
        let mut lines = judge(&reports.collect(), &["a", "b"], "a", now);
        lines.sort_by_key(|line| line.health == Health::Ok);
        lines.first().map(|line| (line.health, line.text.clone()))
    }

    #[test]
    fn a_backup_that_is_behind_is_a_problem_with_its_cause() {
        let behind = |since, error: Option<&str>| Report {
            behind_since: Some(since),
            error: error.map(Into::into),
            ..well()
        };
        for (of_leader, health, text) in [
            (well(), Health::Ok, "s3://b/ is at most 5s behind the store"),
            (behind(90, None), Health::Warning, "is 10s behind the store"),
            (behind(90, Some("denied")), Health::Problem, "is 10s behind the store: denied"),
            (behind(10, None), Health::Problem, "is 90s behind the store: it answers slowly"),
            (Report { error: Some("denied".into()), ..well() }, Health::Warning, "failed: denied"),
            (Report { keys_error: Some("full".into()), ..well() }, Health::Problem, "needs: full"),
            (Report { place: "/f".into(), ..well() }, Health::Warning, "b saves to another place"),
        ] {
            let found = first(&[("a", of_leader), ("b", well())]).expect("a line");
            assert!(found.0 == health && found.1.contains(text), "{text}: {found:?}");
        }
    }

    #[test]
    fn every_master_needs_the_flag_and_one_that_has_left_does_not_count() {
        assert_eq!(first(&[("gone", well())]), None);
        assert_eq!(first(&[("a", well())]).map(|line| line.0), Some(Health::Warning));
        assert_eq!(first(&[("b", well())]).map(|line| line.0), Some(Health::Problem));
    }
}
