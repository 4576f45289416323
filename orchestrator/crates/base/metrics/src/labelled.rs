//! Metrics with labels, after the `CounterVec`, `GaugeVec` and `HistogramVec` of Prometheus' Go
//! client.
//!
//! The values of labels are `&'static str`, so no client or object can make series without end.

use std::fmt;
use std::sync::Arc;

use prometheus_client::encoding::{EncodeMetric, MetricEncoder};
use prometheus_client::metrics::family::{Family, MetricConstructor};
use prometheus_client::metrics::{MetricType, TypedMetric};

use super::{Counter, Gauge, Histogram};

/// A counter for each combination of the values of `N` labels.
pub type CounterVec<const N: usize> = MetricVec<Counter, fn() -> Counter, N>;
/// A gauge for each combination of the values of `N` labels.
pub type GaugeVec<const N: usize> = MetricVec<Gauge, fn() -> Gauge, N>;
/// A histogram for each combination of the values of `N` labels.
pub type HistogramVec<const N: usize> = MetricVec<Histogram, Buckets, N>;

/// The series of one name. Clones share them.
#[derive(Clone)]
pub struct MetricVec<M, C, const N: usize> {
    labels: [&'static str; N],
    series: Family<[(&'static str, &'static str); N], M, C>,
}

/// The upper bounds of the buckets of a [`HistogramVec`].
#[derive(Debug, Clone)]
pub struct Buckets(Arc<[f64]>);

impl<M: Default, const N: usize> MetricVec<M, fn() -> M, N> {
    /// Counters or gauges with labels of these names.
    pub fn new(labels: [&'static str; N]) -> Self {
        Self { labels, series: Family::default() }
    }
}

impl<const N: usize> HistogramVec<N> {
    /// Histograms with labels of these names.
    pub fn new(labels: [&'static str; N], buckets: impl IntoIterator<Item = f64>) -> Self {
        let buckets = Buckets(buckets.into_iter().collect());
        Self { labels, series: Family::new_with_constructor(buckets) }
    }
}

impl<M: Clone, C: MetricConstructor<M>, const N: usize> MetricVec<M, C, N> {
    /// The series with these values, in the order of the labels. It is on the page from now on,
    /// and may be kept to save the look-up.
    pub fn with(&self, values: [&'static str; N]) -> M {
        self.series.get_or_create_owned(&std::array::from_fn(|at| (self.labels[at], values[at])))
    }
}

impl MetricConstructor<Histogram> for Buckets {
    fn new_metric(&self) -> Histogram {
        Histogram::new(self.0.iter().copied())
    }
}

impl<M, C, const N: usize> EncodeMetric for MetricVec<M, C, N>
where
    M: EncodeMetric + TypedMetric,
    C: MetricConstructor<M>,
{
    fn encode(&self, encoder: MetricEncoder<'_>) -> fmt::Result {
        self.series.encode(encoder)
    }

    fn metric_type(&self) -> MetricType {
        M::TYPE
    }

    fn is_empty(&self) -> bool {
        EncodeMetric::is_empty(&self.series)
    }
}

impl<M, C, const N: usize> fmt::Debug for MetricVec<M, C, N> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("MetricVec").field("labels", &self.labels).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Page;

    #[test]
    fn equal_values_name_one_series() {
        let (runs, seconds) = (CounterVec::new(["a", "b"]), HistogramVec::new(["a"], [1.0]));
        runs.with(["x", "y"]).inc();
        runs.clone().with(["x", "y"]).inc();
        seconds.with(["x"]).observe(0.5);
        let mut page = Page::default();
        page.include("workqueue_adds_total", runs);
        page.include("workqueue_work_duration_seconds", seconds);
        page.include("workqueue_depth", GaugeVec::new(["a"]));
        let text = page.into_text();
        let samples: Vec<_> = text.lines().filter(|line| !line.starts_with('#')).collect();
        let expected = [
            r#"workqueue_adds_total{a="x",b="y"} 2"#,
            r#"workqueue_work_duration_seconds_bucket{a="x",le="1"} 1"#,
            r#"workqueue_work_duration_seconds_bucket{a="x",le="+Inf"} 1"#,
            r#"workqueue_work_duration_seconds_sum{a="x"} 0.5"#,
            r#"workqueue_work_duration_seconds_count{a="x"} 1"#,
        ];
        assert_eq!(samples, expected);
    }
}
