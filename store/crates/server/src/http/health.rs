//! Health checks: `/health` for people and old probes, `/livez` and `/readyz` for Kubernetes.
//!
//! `/health` checks everything at once: no alarm, no stall, a leader, and a read. The other two
//! are lists of named checks, each of which can be left out (`?exclude=`) or asked alone (as a path
//! below); a store that is alive but not ready is to be waited for, not restarted. None needs
//! credentials: a probe has none, and the response only says healthy or not.

use store_engine::command::{AlarmKind, KeyRange, RangeQuery};
use store_engine::logging;
use tonic::body::Body;

use super::{Query, TEXT, no_sniffing, refuse, respond};
use crate::metrics::{Check, List, Metrics};
use crate::rpc::Member;

/// `/health`: alarms, a leader, and a read.
pub(super) async fn health(
    member: &Member,
    metrics: &Metrics,
    query: Query<'_>,
) -> http::Response<Body> {
    let unhealthy_reason = unhealthy_reason(member, query).await;
    metrics.health(unhealthy_reason.is_none());
    let Some(reason) = unhealthy_reason else {
        return respond(200, TEXT, "{\"health\":\"true\",\"reason\":\"\"}".to_owned());
    };
    logging::warn!(reason, "/health error");
    let reason = serde_json::Value::from(reason);
    refuse(503, format!("{{\"health\":\"false\",\"reason\":{reason}}}\n"))
}

async fn unhealthy_reason(member: &Member, query: Query<'_>) -> Option<String> {
    let standing: Vec<_> = member.reader.view().alarms().iter().map(|alarm| alarm.kind).collect();
    for kind in standing {
        let name = match kind {
            AlarmKind::NoSpace => "NOSPACE",
            AlarmKind::Corrupt => "CORRUPT",
        };
        if !query.has("exclude", name) {
            return Some(format!("ALARM {name}"));
        }
    }
    let local = query.has("serializable", "true");
    if !local && let Err(stall) = member.raft.watchdog().check_health() {
        return Some(format!("STALLED:{stall}"));
    }
    if !local && member.raft.status().leader.is_none() {
        return Some("RAFT NO LEADER".to_owned());
    }
    read(member, local).await.err().map(|error| format!("RANGE ERROR:{error}"))
}

/// A request to `/livez` or `/readyz`: the whole list, or one check of it.
#[derive(Clone, Copy)]
pub(super) struct Checklist<'a> {
    list: List,
    only: Option<&'a str>,
}

impl<'a> Checklist<'a> {
    /// What a path asks for, if it asks for a list or for a check that is in it.
    pub(super) fn of(path: &'a str) -> Option<Self> {
        let path = path.strip_prefix('/')?;
        let (list, only) = match path.split_once('/') {
            Some((list, only)) => (list, Some(only)),
            None => (path, None),
        };
        let list = [List::Livez, List::Readyz].into_iter().find(|known| known.name() == list)?;
        let known = only.is_none_or(|only| list.checks().iter().any(|check| check.name() == only));
        known.then_some(Self { list, only })
    }
}

/// `/livez` and `/readyz`: named checks, one line each where asked or when one fails.
pub(super) async fn checks(
    member: &Member,
    metrics: &Metrics,
    Checklist { list, only }: Checklist<'_>,
    query: Query<'_>,
) -> http::Response<Body> {
    let mut lines = String::new();
    let mut failed = false;
    for check in list.checks() {
        let name = check.name();
        if only.is_some_and(|only| only != name) || query.has("exclude", name) {
            continue;
        }
        let outcome = run(member, *check).await;
        metrics.checked(list, *check, outcome.is_ok());
        match outcome {
            Ok(()) => lines.push_str(&format!("[+]{name} ok\n")),
            Err(reason) => {
                failed = true;
                lines.push_str(&format!("[-]{name} failed: {reason}\n"));
            }
        }
    }
    if failed {
        logging::warn!(check = list.name(), lines, "health check error");
        return refuse(503, lines + "\n");
    }
    let verbose = query.values("verbose").next().is_some();
    let mut response = respond(200, TEXT, if verbose { lines + "ok\n" } else { "ok\n".to_owned() });
    no_sniffing(&mut response);
    response
}

async fn run(member: &Member, check: Check) -> Result<(), String> {
    match check {
        Check::SerializableRead => read(member, true).await,
        Check::LinearizableRead => {
            // With nothing new to apply, a read succeeds on a member that can take no write.
            member.raft.watchdog().check_health().map_err(|stall| stall.to_string())?;
            read(member, false).await
        }
        Check::DataCorruption => {
            let view = member.reader.view();
            match view.alarms().iter().any(|alarm| alarm.kind == AlarmKind::Corrupt) {
                true => Err("alarm activated: CORRUPT".to_owned()),
                // A member that is alone has raised that alarm, which its operator may disarm.
                false
                    if member.reader.damage().borrow().is_some()
                        && !member.other_voters().is_empty() =>
                {
                    Err("this member's files are damaged".to_owned())
                }
                false => Ok(()),
            }
        }
        Check::NonLearner if member.raft.is_learner() || member.raft.is_joining() => {
            Err("not supported for learner".to_owned())
        }
        Check::NonLearner => Ok(()),
    }
}

/// Reads one key, as a client would. A range might have to pass millions of deleted keys.
async fn read(member: &Member, local: bool) -> Result<(), String> {
    if !local {
        tokio::select! {
            biased;
            linearized = member.linearize() => linearized.map_err(|error| error.to_string())?,
            // All members apply a long entry at the same time. If they failed their checks for it, a
            // load balancer would have none left for the renewals of leases.
            _ = Box::pin(member.wait_until_only_busy()) => {}
        }
    }
    let query = RangeQuery::new(KeyRange::Key("health".into()));
    member.reader.view().range(&query).map(|_| ()).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_names_a_list_or_a_check_that_is_in_it() {
        for good in ["/livez", "/readyz", "/livez/serializable_read", "/readyz/non_learner"] {
            assert!(Checklist::of(good).is_some(), "{good}");
        }
        for bad in ["/", "", "/live", "/readyz/", "/readyz/nope", "/livez/linearizable_read"] {
            assert!(Checklist::of(bad).is_none(), "{bad}");
        }
    }
}
