//! The requests of each route: as metrics for Prometheus, and as a history for graphs. Pure.
//!
//! Labels come from objects and never from a request. The history holds only the steps that had
//! requests, so an idle route costs no work and next to no memory.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use api::observed::{Observed, RouteFailure};
use metrics::{Collect, Counter, Histogram, Page};
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::capacity::Capacity;
use crate::rules::model::Origin;
use crate::traffic::recent_failures::{Outcome, RecentFailures};

/// The routes that are counted apart.
const ROUTES_MAX: usize = 1000;
const NAMESPACE_ROUTES_MAX: usize = 250;
/// The upper bounds of the buckets for durations, in seconds.
const BOUNDS: [f64; 13] =
    [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];
const CLASSES: [&str; 5] = ["1xx", "2xx", "3xx", "4xx", "5xx"];
/// As for the usage of pods: a name, the seconds of a step, and the number of steps.
const RANGES: [(&str, i64, i64); 2] = [("1h", 15, 240), ("24h", 300, 288)];
/// After so many bytes no further route is reported.
const REPORT_BYTES_MAX: usize = 2 << 20;
/// After so many failures those of no further route are reported.
const REPORTED_FAILURES_MAX: usize = 2000;

/// The requests that one proxy has served.
#[derive(Default)]
pub struct Traffic {
    routes: Mutex<BTreeMap<Origin, Counted>>,
    /// The requests without a route, or of a route beyond the limits.
    pub(crate) other: Arc<Series>,
    pub(crate) capacity: Arc<Capacity>,
    pub(crate) lines_dropped: Counter,
}

#[derive(Clone)]
struct Counted {
    namespace_uid: String,
    /// The time of its first request.
    created: i64,
    series: Arc<Series>,
}

pub(crate) struct Series {
    durations: Histogram,
    counts: Mutex<Counts>,
}

#[derive(Default)]
struct Counts {
    by_class: [u64; CLASSES.len()],
    /// For each of [`RANGES`], the oldest first.
    steps: [VecDeque<Step>; 2],
    failures: RecentFailures,
}

#[derive(Default, Clone, Copy)]
struct Step {
    number: i64,
    /// The counts of 4xx and of 5xx.
    errors: [u32; 2],
    by_duration: [u32; BOUNDS.len() + 1],
}

impl Default for Series {
    fn default() -> Self {
        Self { durations: Histogram::new(BOUNDS), counts: Mutex::default() }
    }
}

impl Series {
    pub(crate) fn observe(
        &self,
        now: i64,
        status: u16,
        seconds: f64,
        outcome: Option<Outcome<'_>>,
    ) {
        self.durations.observe(seconds);
        let class = usize::from(status / 100).clamp(1, CLASSES.len()) - 1;
        let bucket = BOUNDS.iter().take_while(|bound| seconds > **bound).count();
        let counts = &mut *self.counts.lock();
        counts.by_class[class] += 1;
        if let Some(outcome) = outcome {
            counts.failures.note(&outcome, now);
        }

        for (steps, (_, length, count)) in counts.steps.iter_mut().zip(RANGES) {
            let number = now.div_euclid(length);
            // Threads may arrive a step late. More than that means that the clock was set back.
            while steps.pop_back_if(|step| step.number > number + 1).is_some() {}
            while steps.pop_front_if(|step| step.number <= number - count).is_some() {}
            if steps.back().is_none_or(|step| step.number < number) {
                steps.push_back(Step { number, ..Step::default() });
            }

            let step = steps.back_mut().expect("it was added");
            let errors = class.checked_sub(3).map(|nth| &mut step.errors[nth]);
            for count in errors.into_iter().chain([&mut step.by_duration[bucket]]) {
                *count = count.saturating_add(1);
            }
        }
    }

    /// A relayed connection is not counted as a request.
    pub(crate) fn note_relay(&self, outcome: &Outcome<'_>, now: i64) {
        self.counts.lock().failures.note(outcome, now);
    }

    /// The points of a range that ends at `now`; `None` if it had no request.
    fn history(&self, range: usize, now: i64) -> Option<Value> {
        let (_, length, count) = RANGES[range];
        let last = now.div_euclid(length);
        let steps = self.counts.lock().steps[range].clone();
        let steps = BTreeMap::from_iter(steps.into_iter().map(|step| (step.number, step)));
        steps.range(last + 1 - count..=last).next()?;

        let points = |value: &dyn Fn(&Step) -> Option<f64>, is_rate: bool| {
            let point = |number| {
                let value = value(&steps.get(&number).copied().unwrap_or_default())?;
                let seconds = if number == last { now.rem_euclid(length) + 1 } else { length };
                Some((value / if is_rate { seconds as f64 } else { 1.0 } * 1e4).round() / 1e4)
            };
            Vec::from_iter((last + 1 - count..=last).map(point))
        };
        Some(json!({
            "requests": points(&|step| Some(step.requests()), true),
            "clientErrors": points(&|step| Some(step.errors[0].into()), true),
            "serverErrors": points(&|step| Some(step.errors[1].into()), true),
            "latencyP50": points(&|step| step.quantile(0.5), false),
            "latencyP99": points(&|step| step.quantile(0.99), false),
        }))
    }
}

impl Step {
    fn requests(&self) -> f64 {
        self.by_duration.iter().copied().map(f64::from).sum()
    }

    /// Interpolated within its bucket, as Prometheus does.
    fn quantile(&self, share: f64) -> Option<f64> {
        let mut rank = Some(self.requests() * share).filter(|rank| *rank > 0.0)?;
        let mut lower = 0.0;
        for (count, upper) in self.by_duration.into_iter().map(f64::from).zip(BOUNDS) {
            if rank <= count {
                return Some(lower + (upper - lower) * rank / count);
            }
            rank -= count;
            lower = upper;
        }
        Some(lower)
    }
}

impl Traffic {
    /// The series of a route. A later namespace of the same name begins anew.
    pub(crate) fn series(&self, origin: &Origin, namespace_uid: String, now: i64) -> Arc<Series> {
        let mut routes = self.routes.lock();
        if let Some(known) = routes.remove(origin).filter(|it| it.namespace_uid == namespace_uid) {
            return Arc::clone(&routes.entry(origin.clone()).or_insert(known).series);
        }

        let is_full = |routes: &BTreeMap<Origin, Counted>| {
            let own = routes.keys().filter(|other| other.key.namespace == origin.key.namespace);
            routes.len() >= ROUTES_MAX || own.count() >= NAMESPACE_ROUTES_MAX
        };
        if is_full(&routes) {
            // The history of a route that is gone stays until its room is needed.
            routes.retain(|_, counted| Arc::strong_count(&counted.series) > 1);
        }
        if is_full(&routes) {
            return Arc::clone(&self.other);
        }

        let series = Arc::<Series>::default();
        let counted = Counted { namespace_uid, created: now, series: Arc::clone(&series) };
        routes.insert(origin.clone(), counted);
        series
    }

    /// Answers `of=RESOURCE&range=1h&now=SECONDS[&namespace=…][&name=…]` with a line of JSON for
    /// each route.
    pub fn report(&self, query: &str) -> String {
        let query = Query::parse(query);
        let range = RANGES.iter().position(|(name, ..)| query.allows("range", name)).unwrap_or(0);
        let now = query.now();

        let mut lines = String::new();
        for (Origin { key, .. }, Counted { created, series, .. }) in self.selected(&query) {
            let namespace = key.namespace.unwrap_or_default();
            let name = key.name;
            if lines.len() > REPORT_BYTES_MAX {
                return lines + "{\"truncated\":true}\n";
            }
            if let Some(series) = series.history(range, now) {
                let item = json!({"namespace": namespace, "name": name, "created": created, "series": series});
                lines += &format!("{item}\n");
            }
        }
        lines
    }

    /// Answers `of=RESOURCE&now=SECONDS[&namespace=…][&name=…]` with the routes' recent failures.
    pub fn failures(&self, query: &str) -> Observed<RouteFailure> {
        let query = Query::parse(query);
        let truncated = self.may_lack_routes(&query);
        let mut all = Observed::<RouteFailure> { truncated, ..Observed::default() };

        for (origin, Counted { namespace_uid, series, .. }) in self.selected(&query) {
            if all.items.len() >= REPORTED_FAILURES_MAX {
                all.truncated = true;
                break;
            }
            let failures = series.counts.lock().failures.clone();
            all.items.extend(failures.report(&origin.key, &namespace_uid, query.now()));
        }
        all
    }

    fn selected(&self, query: &Query<'_>) -> Vec<(Origin, Counted)> {
        let routes = self.routes.lock();
        let selected = routes.iter().filter(|(Origin { key, kind }, _)| {
            query.allows("of", kind.resource())
                && query.allows("namespace", key.namespace.as_deref().unwrap_or_default())
                && query.allows("name", &key.name)
        });
        selected.map(|(origin, counted)| (origin.clone(), counted.clone())).collect()
    }

    /// Whether a route of the query's namespaces may be beyond the limits, and so without a series.
    fn may_lack_routes(&self, query: &Query<'_>) -> bool {
        let routes = self.routes.lock();
        let mut counts = BTreeMap::<&str, usize>::new();
        for origin in routes.keys() {
            *counts.entry(origin.key.namespace.as_deref().unwrap_or_default()).or_default() += 1;
        }
        counts.retain(|namespace, _| query.allows("namespace", namespace));
        routes.len() >= ROUTES_MAX || counts.values().any(|count| *count >= NAMESPACE_ROUTES_MAX)
    }
}

/// The parameters of a request for a report.
pub struct Query<'a>(BTreeMap<&'a str, &'a str>);

impl<'a> Query<'a> {
    pub fn parse(query: &'a str) -> Self {
        Self(query.split('&').filter_map(|pair| pair.split_once('=')).collect())
    }

    /// Whether the parameter is absent or has this value.
    pub fn allows(&self, name: &str, value: &str) -> bool {
        self.0.get(name).is_none_or(|wanted| *wanted == value)
    }

    /// The value of a parameter, with its escapes. It is empty if absent.
    pub fn get(&self, name: &str) -> &'a str {
        self.0.get(name).copied().unwrap_or_default()
    }

    fn now(&self) -> i64 {
        self.0.get("now").and_then(|now| now.parse::<u32>().ok()).unwrap_or(0).into()
    }
}

impl Collect for Traffic {
    fn collect(&self, page: &mut Page) {
        let routes = self.routes.lock().clone();
        let routes = routes.iter().map(|(Origin { key, kind }, counted)| {
            (
                [kind.name(), key.namespace.as_deref().unwrap_or_default(), &key.name],
                &counted.series,
            )
        });
        for ([kind, namespace, name], series) in routes.chain([([""; 3], &self.other)]) {
            let route = [("route_kind", kind), ("route_namespace", namespace), ("route", name)];
            let by_class = series.counts.lock().by_class;
            for (class, count) in CLASSES.into_iter().zip(by_class).filter(|(_, count)| *count > 0)
            {
                let labels = [&route[..], &[("code", class)]].concat();
                page.sample("ingress_requests_total", &labels, count as f64);
            }
            if by_class != [0; CLASSES.len()] {
                page.histogram("ingress_request_duration_seconds", &route, &series.durations);
            }
        }

        self.capacity.collect(page);
        page.include("ingress_access_log_dropped_lines_total", self.lines_dropped.clone());
    }
}
