//! What a loss of all machines would cost now: of the objects, of each volume, and of the images.

use std::collections::BTreeMap;
use std::path::Path;

use jiff::Timestamp;

use backup_state::settings::{self, Local};
use flags::SnapshotFlags;
use registry::Registry;
use store_client::Store;
use volume_copies::backup::coverage::{self, Coverage, Finding, Subject};
use volume_copies::backup::{Facts, KnownPlace, Report as MasterReport, volumes};

use crate::datastore::continuous::{LAG_MAX, LAG_NORMAL, Report};
use crate::datastore::maintenance::uses_embedded_store;
use crate::status::clocks::Clocks;
use crate::status::{Health, Line};

const SUBJECT: &str = "backup";

/// The lines of the subjects `backup`, `images` and `volumes`, the worst of each first.
pub(crate) async fn all(
    registry: &Registry,
    data_dir: &Path,
    clocks: &Clocks,
) -> anyhow::Result<Vec<Line>> {
    let store = registry.store();
    let local = Local { cluster: settings::read(store).await?.0, ..Local::read(data_dir)? };
    let flags = SnapshotFlags::default().in_effect(&local)?;
    let masters = join::masters(store).await?;
    let mut reports = MasterReport::read_all(store).await?;
    reports.retain(|name, _| masters.contains(name));

    let overruled = reports.iter().filter_map(|(name, report)| report.overruled_warning(name));
    let mut lines = Vec::from_iter(overruled.map(|text| Health::Warning.line(SUBJECT, text)));
    if !flags.has_place() {
        // A cluster that was just started to try things needs no warning.
        if !local.cluster.is_empty() || !volumes(registry).await?.is_empty() {
            let text = "backups are off, so all is lost with the machines; `up --backup-url` turns them on";
            lines.push(Health::Warning.line(SUBJECT, text));
        }
        return Ok(lines);
    }

    let mut policy = flags.policy(!uses_embedded_store(data_dir))?;
    if !reports.values().any(|report| report.has_schedule) {
        policy.snapshot_schedule = None;
    }
    if policy.is_continuous {
        lines.extend(changes(store, clocks, &reports).await?);
    }

    // Only a catalog that a master has opened since its start is evidence. This master's comes first.
    let place = &flags.places.url(data_dir)?;
    let own = KnownPlace::at(data_dir, place).map(|known| known.place_id);
    let opened =
        reports.values().filter(|it| it.place == *place).filter_map(|it| it.place_id.as_deref());
    let facts = &Facts::read(registry, opened.max_by_key(|id| Some(*id) == own.as_deref())).await?;
    let coverage =
        Coverage { place, policy: &policy, facts, reports: &reports, now: Timestamp::now() };
    lines.extend(coverage.findings().into_iter().map(line_of));
    lines.extend(shared_fate(place, data_dir, &reports));

    lines.sort_by_key(|line| {
        (line.subject, line.health != Health::Problem, line.health == Health::Ok)
    });
    Ok(lines)
}

/// A line if the backups would be lost together with a master's data.
fn shared_fate(
    place: &str,
    data_dir: &Path,
    reports: &BTreeMap<String, MasterReport>,
) -> Option<Line> {
    let position = if Path::new(place).starts_with(data_dir) {
        "inside the data directory".to_owned()
    } else {
        let (master, _) = reports.iter().find(|(_, it)| it.place == place && it.is_on_own_disk)?;
        format!("on the disk of {master}")
    };
    let text =
        format!("{place} is {position}, and is lost with it; name another place with --backup-url");
    Some(Health::Warning.line(SUBJECT, text))
}

fn line_of(Finding { subject, health, text }: Finding) -> Line {
    let health = match health {
        coverage::Health::Ok => Health::Ok,
        coverage::Health::Warning => Health::Warning,
        coverage::Health::Problem => Health::Problem,
    };
    health.line(if subject == Subject::Objects { SUBJECT } else { subject.name() }, text)
}

/// Whether the store's changes and the cluster's keys reach the continuous backup.
async fn changes(
    store: &Store,
    clocks: &Clocks,
    of_masters: &BTreeMap<String, MasterReport>,
) -> anyhow::Result<Vec<Line>> {
    // A master that is opening the place has no report on the changes yet.
    let mut reports = Report::read_all(store).await?;
    for (name, MasterReport { place, .. }) in of_masters {
        reports
            .entry(name.clone())
            .or_insert_with(|| Report { place: place.clone(), ..Report::default() });
    }

    let leader_id = store.status().await?.leader;
    let members = store.member_list(false).await?;
    let leader = members.iter().find(|member| member.id == leader_id);
    let leader = leader.map_or("", |member| &member.name);
    let masters = members.iter().filter(|member| !member.is_learner);
    let masters = Vec::from_iter(masters.map(|member| member.name.as_str()));
    Ok(judge(&reports, &masters, leader, clocks.time_on(leader, Timestamp::now())))
}

/// The lines about the continuous backup, from the masters' reports. `now` is by the leader's
/// clock.
fn judge(
    reports: &BTreeMap<String, Report>,
    masters: &[&str],
    leader: &str,
    now: Timestamp,
) -> Vec<Line> {
    let of_leader = reports.get(leader);
    let mut lines = Vec::from_iter(of_leader.map(|report| progress(report, leader, now)));
    for &name in masters {
        let (health, text) = match reports.get(name) {
            None if name == leader => (
                Health::Problem,
                format!("no change is saved, as {name} leads and has no backup; upgrade it"),
            ),
            None => (
                Health::Warning,
                format!("{name} has no backup, so no change is saved while it leads; upgrade it"),
            ),
            Some(Report { keys_error: Some(why), .. }) => (
                Health::Problem,
                format!("{name} cannot save the keys that a restore needs: {why}"),
            ),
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

/// The line that says how far the continuous backup is behind the store.
fn progress(report: &Report, leader: &str, now: Timestamp) -> Line {
    let Report { place, is_writer, behind_since, error, .. } = report;
    let since = behind_since.and_then(|second| Timestamp::from_second(second).ok());
    let behind = |since| format!("{place} is {} behind the store", api::time::age(since, now));
    let (health, text) = match (since, error) {
        _ if !is_writer => (
            Health::Warning,
            format!("{leader} has yet to take over {place}, so the latest changes are not saved"),
        ),
        (None, None) => {
            let mut text = format!("{place} is at most {}s behind the store", LAG_NORMAL.as_secs());
            if let Some(gap) = report.gap_at.and_then(|it| Timestamp::from_second(it).ok()) {
                let age = api::time::age(gap, now);
                text += &format!("; it began anew {age} ago, and earlier moments may be lost");
            }
            (Health::Ok, text)
        }
        (None, Some(why)) => (Health::Warning, format!("an attempt on {leader} has failed: {why}")),
        (Some(since), Some(why)) => (Health::Problem, format!("{}: {why}", behind(since))),
        (Some(since), None) if now.duration_since(since).unsigned_abs() < LAG_MAX => {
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
            (Report { gap_at: Some(90), ..well() }, Health::Ok, "it began anew 10s ago"),
            (behind(90, None), Health::Warning, "is 10s behind the store"),
            (behind(90, Some("denied")), Health::Problem, "is 10s behind the store: denied"),
            (behind(10, None), Health::Problem, "is 90s behind the store: it answers slowly"),
            (Report { error: Some("denied".into()), ..well() }, Health::Warning, "failed: denied"),
            (Report { keys_error: Some("full".into()), ..well() }, Health::Problem, "needs: full"),
        ] {
            let found = first(&[("a", of_leader), ("b", well())]).expect("a line");
            assert!(found.0 == health && found.1.contains(text), "{text}: {found:?}");
        }
    }

    #[test]
    fn a_master_of_an_earlier_release_may_have_no_backup() {
        assert_eq!(first(&[("a", well())]).map(|line| line.0), Some(Health::Warning));
        assert_eq!(first(&[("b", well())]).map(|line| line.0), Some(Health::Problem));
    }
}
