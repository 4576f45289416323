//! CronJobs: Jobs at the times of a schedule.

use serde_json::Value;

use super::job::{apply_parts, check_spec, job_warnings};
use super::pod;
use super::workload::{containers, name_warning, selector, spec, validate_non_negative};
use crate::defaults::{fill, inner};
use crate::object::Object;
use crate::schedule::{self, Schedule};
use crate::table::{Layout, age, column, flag, name, number, or_none, wide};
use crate::time;
use crate::validate::Limits;
use crate::validate::error::{Causes, Path, text};
use object_model::kind::Resource;
use object_model::kind::strategy::{
    CreateStrategy, KindStrategy, Scheme, TableConvertor, Validation, impl_defaults,
};

/// A Job's name has at most 63 characters, and includes the scheduled minute as a suffix.
const NAME_BYTES_MAX: usize = 52;
const ZONE_PART_BYTES_MAX: usize = 14;
const POLICIES: [&str; 3] = ["Allow", "Forbid", "Replace"];

pub(super) struct CronJobs;

impl KindStrategy for CronJobs {
    fn resource(&self) -> Resource {
        Resource::new("batch", "CronJob", "cronjobs")
            .short("cj")
            .category("all")
            .with_generation()
            .with_status()
    }
}

impl Scheme for CronJobs {
    fn set_defaults(&self, cron: &mut Object) {
        let Some(spec) = inner(cron.content_mut(), "spec") else { return };
        fill(spec, "concurrencyPolicy", "Allow");
        fill(spec, "suspend", false);
        fill(spec, "successfulJobsHistoryLimit", 3);
        fill(spec, "failedJobsHistoryLimit", 1);
        if let Some(job) = inner(spec, "jobTemplate").and_then(|template| inner(template, "spec")) {
            apply_parts(job);
        }
    }
}

impl CreateStrategy for CronJobs {
    fn warnings_on_create(&self, cron: &Object) -> Vec<String> {
        name_warning(cron).into_iter().collect()
    }
}

impl Validation for CronJobs {
    fn validate(&self, cron: &Object, before: Option<&Object>, _: Limits, causes: &mut Causes) {
        check(cron, before, causes);
    }

    fn validate_create(&self, cron: &Object, causes: &mut Causes) {
        if cron.name().len() > NAME_BYTES_MAX {
            let why = format!("must be no more than {NAME_BYTES_MAX} characters");
            causes.invalid(&Path::root("metadata.name"), cron.name(), &why);
        }
    }

    fn spec_warnings(&self, object: &Object) -> Vec<String> {
        let job = &object["spec"]["jobTemplate"]["spec"];
        let many = job_warnings(job, "spec.jobTemplate.spec");
        many.into_iter().chain(pod::warnings(object, "/spec/jobTemplate/spec/template")).collect()
    }
}

impl TableConvertor for CronJobs {
    fn layout(&self) -> Layout {
        LAYOUT
    }
}

impl_defaults!(CronJobs: UpdateStrategy, DeleteStrategy, Allocation);

fn check(cron: &Object, before: Option<&Object>, causes: &mut Causes) {
    let (spec, path) = (spec(cron), Path::root("spec"));
    check_schedule(&spec, before, &path.child("schedule"), causes);
    let zone = |cron: &Object| cron.text("/spec/timeZone").map(str::to_owned);
    if let Some(name) = zone(cron).filter(|_| before.and_then(zone) != zone(cron)) {
        check_zone(&name, &path.child("timeZone"), causes);
    }
    validate_non_negative(
        &spec,
        &path,
        &["startingDeadlineSeconds", "successfulJobsHistoryLimit", "failedJobsHistoryLimit"],
        causes,
    );
    causes.supported(&path.child("concurrencyPolicy"), spec.get("concurrencyPolicy"), &POLICIES);
    let path = path.child("jobTemplate").child("spec");
    let empty = Value::Object(serde_json::Map::new());
    let job = spec.pointer("/jobTemplate/spec").unwrap_or(&empty);
    check_spec(job, &path, causes);
    if let Some(selector) = job.get("selector") {
        let why = "`selector` will be auto-generated";
        causes.invalid(&path.child("selector"), selector.clone(), why);
    }
    if job.get("manualSelector") == Some(&Value::Bool(true)) {
        let manual = job.get("manualSelector");
        causes.supported(&path.child("manualSelector"), manual, &["nil", "false"]);
    }
}

/// Validates the schedule. `TZ=` is allowed only if the stored schedule already had it.
fn check_schedule(spec: &Value, before: Option<&Object>, path: &Path, causes: &mut Causes) {
    let schedule = text(spec, "schedule");
    if schedule.is_empty() {
        return causes.required(path, "");
    }
    if let Err(why) = Schedule::parse(schedule, jiff::tz::TimeZone::UTC) {
        causes.invalid(path, schedule, &why);
    }
    let names_zone = |schedule: &str| schedule.contains("TZ");
    let did = before.and_then(|before| before.text("/spec/schedule")).is_some_and(names_zone);
    if names_zone(schedule) && !did {
        let why = "cannot use TZ or CRON_TZ in schedule, use timeZone field instead";
        causes.invalid(path, schedule, why);
    } else if names_zone(schedule) && spec.get("timeZone").is_some() {
        let why = "cannot use both timeZone field and TZ or CRON_TZ in schedule";
        causes.invalid(path, schedule, why);
    }
}

fn check_zone(zone: &str, path: &Path, causes: &mut Causes) {
    let letter =
        |letter: char| letter.is_ascii_alphanumeric() || matches!(letter, '.' | '-' | '_' | '+');
    let strange = |part: &str| {
        matches!(part, "" | "." | "..")
            || part.starts_with('-')
            || part.len() > ZONE_PART_BYTES_MAX
            || !part.chars().all(letter)
    };
    if zone.is_empty() {
        causes.invalid(path, zone, "timeZone must be nil or non-empty string");
    } else if zone.split('/').any(strange) {
        causes.invalid(path, zone, &format!("unknown time zone {zone}"));
    } else if zone.eq_ignore_ascii_case("local") {
        let why = "timeZone must be an explicit time zone as defined in \
                   https://www.iana.org/time-zones";
        causes.invalid(path, zone, why);
    } else if let Err(why) = schedule::zone(zone) {
        causes.invalid(path, zone, &why);
    }
}

const LAYOUT: Layout = Layout {
    columns: &[
        column("Name"),
        column("Schedule"),
        column("Timezone"),
        flag("Suspend"),
        number("Active"),
        column("Last Schedule"),
        column("Age"),
        wide("Containers"),
        wide("Images"),
        wide("Selector"),
    ],
    cells: |cron, now| {
        let last = cron.text("/status/lastScheduleTime").and_then(time::parse);
        let last = last.map(|last| time::age(last, now));
        let suspend = if cron.flag("/spec/suspend") { "True" } else { "False" };
        let job = cron.get("/spec/jobTemplate").cloned().and_then(Object::from_value);
        let job =
            job.unwrap_or_else(|| Object::from_value(serde_json::json!({})).expect("an object"));
        vec![
            name(cron),
            cron.text("/spec/schedule").unwrap_or("").into(),
            or_none(cron.text("/spec/timeZone")),
            suspend.into(),
            cron.items("/status/active").len().into(),
            or_none(last.as_deref()),
            age(cron, now),
            containers(&job, "name"),
            containers(&job, "image"),
            selector(&job),
        ]
    },
};

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kinds;
    use crate::table::shown;
    use crate::validate::testing::messages;

    fn cron(more: &Value) -> Value {
        let pod = json!({"containers": [{"name": "c", "image": "i"}], "restartPolicy": "Never"});
        let job = json!({"spec": {"template": {"spec": pod}}});
        let mut value = json!({"spec": {"schedule": "*/5 * * * *", "jobTemplate": job}});
        json_patch::merge(&mut value["spec"], more);
        let mut cron = Object::from_value(value).expect("an object");
        CronJobs.set_defaults(&mut cron);
        cron.into_value()
    }

    fn errors(more: &Value) -> Vec<String> {
        messages(|cron, causes| check(cron, None, causes), cron(more))
    }

    #[test]
    fn a_bare_cron_job_keeps_some_history() {
        assert_eq!(errors(&json!({})), Vec::<String>::new());
        let spec = &cron(&json!({}))["spec"];
        let kept = (&spec["successfulJobsHistoryLimit"], &spec["failedJobsHistoryLimit"]);
        assert_eq!(kept, (&json!(3), &json!(1)));
        assert_eq!(
            spec["jobTemplate"]["spec"].get("backoffLimit"),
            None,
            "that is left to each Job"
        );
    }

    #[test]
    fn schedules_and_zones_must_be_known() {
        assert!(errors(&json!({"schedule": "@daily", "timeZone": "Europe/Berlin"})).is_empty());
        assert_eq!(
            errors(&json!({"schedule": "5 * * *"})),
            [
                "spec.schedule: Invalid value: \"5 * * *\": expected exactly 5 fields, found 4: [5 * * *]"
            ]
        );
        assert_eq!(errors(&json!({"schedule": "TZ=UTC 0 * * * *"})).len(), 1);
        for zone in ["", "Europe//Berlin", "Mars/Crater", "../etc", "local"] {
            assert_eq!(errors(&json!({"timeZone": zone})).len(), 1, "{zone}");
        }
        let before = Object::from_value(json!({"spec": {"schedule": "TZ=UTC 1 * * * *"}}));
        let after = cron(&json!({"schedule": "TZ=UTC 2 * * * *"}));
        let update = |cron: &Object, causes: &mut Causes| check(cron, before.as_ref(), causes);
        assert!(messages(update, after).is_empty(), "it has always been so");
    }

    #[test]
    fn cron_jobs_say_when_they_last_ran() {
        let spec = json!({"schedule": "@daily", "suspend": true});
        let status = json!({"active": [{}], "lastScheduleTime": "2026-01-01T00:04:00Z"});
        assert_eq!(
            shown(&kinds::CRON_JOB, json!({"spec": spec, "status": status})),
            json!(["x", "@daily", "<none>", "True", 1, "60s", "5m", "", "", "<none>"])
        );
    }
}
