//! `rewind --wait`: observes whether the namespace works again, and whether the rewind has lasted.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use api::Object;
use base::backoff::Backoff;
use tokio::time::{Instant, sleep, timeout};
use user_client::rewind::{Action, Baseline, Contents, Request, Step};
use user_client::why::{Answer, Level, explain_namespace};
use user_client::{Client, JSON, escape, pages};

use super::{describe, report};
use crate::print;
use crate::rollout::status::{Progress, progress};

const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(4);
/// All must be well at two checks so far apart: operators make their workloads only after the
/// rewind, and a container without a probe is ready until it crashes.
const CONFIRMATION: Duration = Duration::from_secs(2);
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);
const PAGE_SIZE: u32 = 500;

/// The result of one check, with the text to print.
#[derive(Debug, PartialEq, Eq)]
enum Health {
    Clear,
    /// No reason to wait: a suspended CronJob or an empty namespace may be just what was asked for.
    Doubts(String),
    Problems(String),
}

impl Health {
    /// Only a certain fault is a problem. The errors in a log may have been there at the earlier time.
    fn of(unfinished: String, answer: Answer, is_excused: bool) -> Self {
        let findings = if answer.level >= Level::Doubt { answer.text } else { String::new() };
        if !unfinished.is_empty()
            || answer.is_incomplete
            || (answer.level == Level::Fault && !is_excused)
        {
            Self::Problems(unfinished + &findings)
        } else if answer.level == Level::Fault {
            Self::Doubts(findings + "\nWhat is broken did not work at the earlier time either.\n")
        } else if answer.level == Level::Doubt {
            Self::Doubts(findings)
        } else {
            Self::Clear
        }
    }
}

/// Fails unless all that worked at the earlier time works within `limit`. `shown` are the steps of the rewind.
pub(super) async fn wait(
    client: &Client,
    request: &Request,
    contents: &Contents,
    shown: &[Step<'_>],
    limit: Duration,
) -> Result<()> {
    let namespace = &request.namespace;
    let time = base::duration::format(limit);
    print::note(&format!("Waiting up to {time} for {namespace} to work."));
    let baseline = Baseline::read(client, contents).await.unwrap_or_else(|error| {
        print::note(&format!("What worked at the earlier time is unknown: {}", error.message()));
        Baseline::default()
    });
    let health = poll(client, namespace, &baseline, limit).await?;

    if let Err(error) = report_new_steps(client, request, shown).await {
        print::note(&format!("The result cannot be compared with the earlier state: {error:#}"));
    }
    match health {
        Health::Clear => {
            report(&format!(
                "Found nothing wrong in {namespace}, and its roll-outs are complete.\n"
            ));
        }
        Health::Doubts(doubts) => {
            report(&format!("{doubts}\nFound no new fault in {namespace}.\n"));
        }
        Health::Problems(problems) => {
            report(&problems);
            bail!("the namespace {namespace} does not work after {time}");
        }
    }
    Ok(())
}

/// Repeats the check until it finds no problems, or until `limit` has passed.
async fn poll(
    client: &Client,
    namespace: &str,
    baseline: &Baseline,
    limit: Duration,
) -> Result<Health> {
    let start = Instant::now();
    let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
    let mut was_well = false;
    loop {
        let is_last = start.elapsed() >= limit;
        let result =
            timeout(CHECK_TIMEOUT, Box::pin(check(client, namespace, baseline, is_last))).await;
        let is_well = matches!(result, Ok(Ok(Health::Clear | Health::Doubts(_))));
        if is_last || (is_well && was_well) {
            return result.context("the cluster does not answer")?;
        }

        was_well = is_well;
        let pause = if is_well { CONFIRMATION } else { backoff.next_exact() };
        sleep(pause.min(limit.saturating_sub(start.elapsed()))).await;
    }
}

/// The present health. `why` makes many requests, so during a roll-out it is asked only at the end.
async fn check(
    client: &Client,
    namespace: &str,
    baseline: &Baseline,
    is_last: bool,
) -> Result<Health> {
    let mut unfinished = unfinished_rollouts(client, namespace, baseline).await?;
    for object in baseline.unready(client).await? {
        let name = print::name(object.as_value());
        unfinished += &format!("{name}: its operator has not reported it ready again\n");
    }
    if !unfinished.is_empty() && !is_last {
        return Ok(Health::Problems(unfinished));
    }

    let answer = explain_namespace(client, namespace).await?;
    let is_excused =
        answer.level == Level::Fault && baseline.excuses_all(client, namespace).await?;
    Ok(Health::of(unfinished, answer, is_excused))
}

/// A line for each unfinished roll-out. Until it ends, healthy pods of the unwanted version answer.
async fn unfinished_rollouts(
    client: &Client,
    namespace: &str,
    baseline: &Baseline,
) -> Result<String> {
    let mut lines = String::new();
    for resource in ["deployments", "statefulsets", "daemonsets"] {
        let path = format!("/apis/apps/v1/namespaces/{}/{resource}", escape(namespace));
        let list = match pages::read(client, &path, JSON, PAGE_SIZE).await {
            // The plan has named the kinds that the user may not list.
            Err(error) if error.code() == Some(403) => continue,
            list => list?,
        };

        for workload in pages::items(list).into_iter().filter_map(Object::from_value) {
            if workload.flag("/spec/paused")
                || workload.text("/spec/updateStrategy/type") == Some("OnDelete")
                || baseline.excuses(&workload)
            {
                continue;
            }
            let state = match progress(&workload, 0) {
                Ok(Progress::Done(_)) => continue,
                Ok(Progress::Waiting(state)) => state,
                Err(error) => error.to_string(),
            };
            lines += &format!("{}: {state}\n", print::name(workload.as_value()));
        }
    }
    Ok(lines)
}

/// Plans again. Only now do the new pods show their images, and other programs their own writes.
async fn report_new_steps(client: &Client, request: &Request, shown: &[Step<'_>]) -> Result<()> {
    let contents = user_client::rewind::read(client, request).await?;
    let mut steps = user_client::rewind::steps(&contents);
    // Files cannot be compared, so they are planned each time that they are asked for.
    steps.retain(|step| step.action != Action::Restore);
    steps.retain(|step| {
        step.is_write()
            || !shown.iter().any(|old| old.name == step.name && old.reason == step.reason)
    });

    if !steps.is_empty() {
        report(&format!("These still differ from {:.0}. Another rewind would:\n", request.at));
        report(&String::from_iter(steps.iter().map(describe)));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_fault_or_an_unfinished_rollout_is_a_problem() {
        let old = "why\nWhat is broken did not work at the earlier time either.\n";
        for (unfinished, level, is_excused, expected) in [
            ("", Level::Note, false, Health::Clear),
            ("", Level::Doubt, false, Health::Doubts("why".into())),
            ("", Level::Fault, false, Health::Problems("why".into())),
            ("", Level::Fault, true, Health::Doubts(old.into())),
            ("web", Level::Note, false, Health::Problems("web".into())),
            ("web ", Level::Fault, true, Health::Problems("web why".into())),
        ] {
            let answer = Answer { level, text: "why".into(), ..Answer::default() };
            assert_eq!(Health::of(unfinished.into(), answer, is_excused), expected);
        }
    }
}
