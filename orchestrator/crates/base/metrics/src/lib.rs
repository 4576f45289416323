//! Pages of metrics for Prometheus.
//!
//! Each component writes a [`Page`] of its own for each scrape, so that no series appears under two
//! jobs although the components share a process. What it counts between scrapes is in its own
//! [`Registry`]. The [`catalog`] describes every metric.

pub mod catalog;
mod checks;
mod histogram;
mod labelled;
mod process;
mod registry;

use std::collections::BTreeMap;
use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{
    DescriptorEncoder, EncodeMetric as _, NoLabelSet, prometheus_text,
};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Metric;

pub use prometheus_client::encoding::prometheus_text::CONTENT_TYPE;
pub use prometheus_client::metrics::counter::Counter;
pub use prometheus_client::metrics::family::Family;
pub use prometheus_client::metrics::gauge::Gauge;
pub use prometheus_client::metrics::histogram::exponential_buckets;

pub use self::checks::{Checks, HEALTH_ENDPOINTS};
pub use self::histogram::Histogram;
pub use self::labelled::{Buckets, CounterVec, GaugeVec, HistogramVec, MetricVec};
pub use self::registry::{Collect, Registry};

/// The buckets of a histogram for which Kubernetes names none, in seconds.
pub const DEFAULT_BUCKETS: [f64; 11] =
    [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// The version of Kubernetes that every component reports. An alert fires if two pages differ.
pub const GIT_VERSION: &str = "v1.37.0";

/// The answer to one scrape.
#[derive(Debug, Default)]
pub struct Page {
    kept: prometheus_client::registry::Registry,
    samples: Samples,
}

impl Page {
    /// A page that begins with what every component reports: its process and its version.
    pub fn of_component() -> Self {
        let mut page = Self::default();
        process::report(&mut page);
        let labels = [("git_version", GIT_VERSION), ("major", "1"), ("minor", "37")];
        page.sample("kubernetes_build_info", &labels, 1.0);
        page
    }

    /// A page that begins only with the start of the process, from which its counters count.
    pub fn with_start_time() -> Self {
        let mut page = Self::default();
        process::report(&mut page);
        page.samples.values.retain(|name, _| *name == "process_start_time_seconds");
        page
    }

    /// Adds a metric that the component keeps between scrapes.
    pub fn include(&mut self, name: &str, metric: impl Metric) {
        // The encoder adds `_total` to the name of a counter, and a full stop to the help.
        let help = catalog::help(name, metric.metric_type()).trim_end_matches('.');
        self.kept.register(name.trim_end_matches("_total"), help, metric);
    }

    /// Adds a value that was read for this scrape: a counter if `name` ends in `_total`, else a
    /// gauge.
    pub fn sample(&mut self, name: &'static str, labels: &[(&'static str, &str)], value: f64) {
        self.samples.values.entry(name).or_default().push((owned(labels), value));
    }

    /// Adds one series of a histogram whose labels are not static text.
    pub fn histogram(
        &mut self,
        name: &'static str,
        labels: &[(&'static str, &str)],
        histogram: &Histogram,
    ) {
        let series = (owned(labels), histogram.clone());
        self.samples.histograms.entry(name).or_default().push(series);
    }

    /// The page in the format of [`CONTENT_TYPE`].
    pub fn into_text(mut self) -> String {
        self.kept.register_collector(Box::new(self.samples));
        let mut text = String::new();
        prometheus_text::encode(&mut text, &self.kept).expect("a String takes any text");
        text
    }
}

type Labels = Vec<(&'static str, String)>;
/// The series of each name.
type ByName<T> = BTreeMap<&'static str, Vec<(Labels, T)>>;

fn owned(labels: &[(&'static str, &str)]) -> Labels {
    labels.iter().map(|(name, value)| (*name, (*value).to_owned())).collect()
}

#[derive(Debug, Default)]
struct Samples {
    values: ByName<f64>,
    histograms: ByName<Histogram>,
}

impl Collector for Samples {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for (name, series) in &self.values {
            let counter = name.strip_suffix("_total");
            let kind = if counter.is_some() { MetricType::Counter } else { MetricType::Gauge };
            let help = catalog::help(name, kind);
            let mut family =
                encoder.encode_descriptor(counter.unwrap_or(name), help, None, kind)?;
            for (labels, value) in series {
                let mut one = family.encode_family(labels)?;
                match counter {
                    Some(_) => one.encode_counter::<NoLabelSet, _, f64>(value, None)?,
                    None => one.encode_gauge(value)?,
                }
            }
        }
        for (name, series) in &self.histograms {
            let help = catalog::help(name, MetricType::Histogram);
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
            for (labels, histogram) in series {
                histogram.encode(family.encode_family(labels)?)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_of_one_name_stand_together_and_labels_stay_text() {
        let mut page = Page::default();
        page.sample("prober_probe_total", &[("image", "a\"b\n")], 2.0);
        page.sample("container_threads", &[], 0.5);
        page.sample("prober_probe_total", &[("image", "c")], 3.0);
        let expected = r#"# HELP container_threads Threads.
# TYPE container_threads gauge
container_threads 0.5
# HELP prober_probe_total Probes by their result.
# TYPE prober_probe_total counter
prober_probe_total{image="a\"b\n"} 2.0
prober_probe_total{image="c"} 3.0
"#;
        assert_eq!(page.into_text(), expected);
    }
}
