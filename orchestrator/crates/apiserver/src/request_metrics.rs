//! Counts and times requests for `/metrics`, under kube-apiserver's names and labels.
//!
//! A client cannot make series without end: only kinds that are served become labels, and past
//! [`SERIES_MAX`] a new series loses them too.

use std::borrow::Cow;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use http::{Method, Response, StatusCode};

use super::respond::{self, Body};
use super::route::{Query, Route, Target};
use api::kinds::Kinds;
use metrics::{Counter, Family, Histogram, Page};

const SERIES_MAX: usize = 5000;
const SLI_BUCKETS: [f64; 21] = [
    0.05, 0.1, 0.2, 0.4, 0.6, 0.8, 1.0, 1.25, 1.5, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0, 15.0, 20.0,
    30.0, 45.0, 60.0,
];
/// Subresources whose requests hold a connection.
const STREAMS: [&str; 5] = ["attach", "exec", "log", "portforward", "proxy"];
const SUBRESOURCES: [&str; 9] = [
    "approval",
    "binding",
    "ephemeralcontainers",
    "eviction",
    "finalize",
    "resize",
    "scale",
    "status",
    "token",
];

type Label = (&'static str, Cow<'static, str>);
type Labels = [Label; 8];
type Code = [(&'static str, u16); 1];
type Histograms = Family<Labels, Histogram, fn() -> Histogram>;

/// The metrics of one server's requests.
pub(crate) struct RequestMetrics {
    requests: Family<(Labels, Code), Counter>,
    durations: Histograms,
    slis: Histograms,
    /// How many series of `requests` were asked for.
    series: AtomicUsize,
}

/// A request that is being answered.
pub(crate) struct Measured {
    labels: Labels,
    /// `None` for a request that lasts as long as its client likes.
    since: Option<Instant>,
}

impl Measured {
    /// Begins to measure a request. `verb` is that of its authorization.
    pub(crate) fn begin(
        kinds: &Kinds,
        (method, verb): (&Method, &str),
        route: &Route,
        query: &Query,
    ) -> Self {
        let target = match route {
            Route::Resource(it) => kinds.find(&it.group, &it.version, &it.resource).and(Some(it)),
            _ => None,
        };
        let of = |part: fn(&Target) -> &String| {
            target.map_or_else(Cow::default, |it| part(it).clone().into())
        };
        let named = target.and_then(|target| target.subresource.as_deref());
        let subresource = STREAMS.into_iter().chain(SUBRESOURCES).find(|it| named == Some(*it));
        let is_stream = subresource.is_some_and(|it| STREAMS.contains(&it));
        let verb = match verb {
            _ if is_stream => "CONNECT",
            "watch" => "WATCH",
            "list" => "LIST",
            _ => ["GET", "POST", "PUT", "PATCH", "DELETE"]
                .into_iter()
                .find(|known| method == known)
                .unwrap_or("other"),
        };
        let scope = match target {
            None => "",
            Some(target) if target.name.is_some() || verb == "POST" => "resource",
            Some(target) if target.namespace.is_some() => "namespace",
            Some(_) => "cluster",
        };
        let labels = [
            ("group", of(|it| &it.group)),
            ("resource", of(|it| &it.resource)),
            ("version", of(|it| &it.version)),
            ("component", if target.is_some() { "apiserver" } else { "" }.into()),
            ("dry_run", if query.get("dryRun") == Some("All") { "All" } else { "" }.into()),
            ("scope", scope.into()),
            ("subresource", subresource.unwrap_or_default().into()),
            ("verb", verb.into()),
        ];
        Self { labels, since: (!is_stream && verb != "WATCH").then(Instant::now) }
    }
}

impl RequestMetrics {
    pub(crate) fn new() -> Self {
        Self {
            requests: Family::default(),
            durations: Family::new_with_constructor(|| {
                Histogram::new([0.005, 0.025].into_iter().chain(SLI_BUCKETS))
            }),
            slis: Family::new_with_constructor(|| Histogram::new(SLI_BUCKETS)),
            series: AtomicUsize::new(0),
        }
    }

    /// Records a request whose response begins with `code`.
    pub(crate) fn record(&self, Measured { labels, since }: Measured, code: StatusCode) {
        let mut series = (labels, [("code", code.as_u16())]);
        let is_new = self.requests.get(&series).is_none();
        if is_new && self.series.fetch_add(1, Ordering::Relaxed) >= SERIES_MAX {
            series.0[..3].iter_mut().for_each(|label| label.1 = Cow::default());
        }
        self.requests.get_or_create(&series).inc();
        if let Some(seconds) = since.map(|since| since.elapsed().as_secs_f64()) {
            self.durations.get_or_create(&series.0).observe(seconds);
            self.slis.get_or_create(&series.0).observe(seconds);
        }
    }

    /// Answers `/metrics`.
    pub(crate) fn page(&self) -> Response<Body> {
        let mut page = Page::of_component();
        page.include("apiserver_request", "Requests that were answered", self.requests.clone());
        let help = "Time until the response begins";
        page.include("apiserver_request_duration_seconds", help, self.durations.clone());
        page.include("apiserver_request_sli_duration_seconds", help, self.slis.clone());
        respond::bytes(StatusCode::OK, metrics::CONTENT_TYPE, page.into_text())
    }
}
