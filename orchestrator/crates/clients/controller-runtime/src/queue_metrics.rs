//! Measures work queues, under client-go's names.

use std::collections::VecDeque;
use std::time::Instant;

use super::queue::{Outcome, Queue};
use metrics::{
    Collect, Counter, CounterVec, Gauge, GaugeVec, Histogram, HistogramVec, Page, Registry,
    exponential_buckets,
};

/// A [`Queue`] that knows since when each of its ready keys has waited.
pub(crate) struct MeasuredQueue<K> {
    queue: Queue<K>,
    /// When each ready key became ready, in the order in which the keys will run.
    ready_since: VecDeque<Instant>,
    /// Set while a controller runs the queue.
    series: Option<Series>,
}

impl<K> Default for MeasuredQueue<K> {
    fn default() -> Self {
        Self { queue: Queue::default(), ready_since: VecDeque::new(), series: None }
    }
}

impl<K: Ord + Clone> MeasuredQueue<K> {
    /// Begins to report as `series`, or ends it. A queue that nobody runs has no depth.
    pub(crate) fn report_as(&mut self, series: Option<Series>) {
        let waiting = self.ready_since.len();
        if let Some(series) = &series {
            series.adds.inc_by(waiting as u64);
            series.depth.inc_by(waiting as i64);
        }
        if let Some(former) = std::mem::replace(&mut self.series, series) {
            former.depth.dec_by(waiting as i64);
        }
    }

    /// Makes a change that takes no key out.
    pub(crate) fn change(&mut self, now: Instant, change: impl FnOnce(&mut Queue<K>)) {
        change(&mut self.queue);
        self.note_added(self.queue.depth(), now);
    }

    /// See [`Queue::next`].
    pub(crate) fn next(&mut self, now: Instant) -> Option<K> {
        let key = self.queue.next(now)?;
        self.note_added(self.queue.depth() + 1, now);
        if let (Some(since), Some(series)) = (self.ready_since.pop_front(), &self.series) {
            series.depth.dec();
            series.waits.observe(now.duration_since(since).as_secs_f64());
        }
        Some(key)
    }

    /// Ends the run of `key` that began at `began`.
    pub(crate) fn done(&mut self, key: K, outcome: Outcome, began: Instant, now: Instant) {
        if let Some(series) = &self.series {
            series.runs.observe(now.duration_since(began).as_secs_f64());
            series.retries.inc_by(matches!(outcome, Outcome::Failed(_)).into());
        }
        self.change(now, |queue| queue.done(key, outcome));
    }

    /// See [`Queue::wake_at`].
    pub(crate) fn wake_at(&self) -> Option<Instant> {
        self.queue.wake_at()
    }

    fn note_added(&mut self, depth: usize, now: Instant) {
        let added = depth - self.ready_since.len();
        self.ready_since.resize(depth, now);
        if let Some(series) = &self.series {
            series.adds.inc_by(added as u64);
            series.depth.inc_by(added as i64);
        }
    }
}

/// The metrics of one queue.
pub(crate) struct Series {
    adds: Counter,
    retries: Counter,
    depth: Gauge,
    waits: Histogram,
    runs: Histogram,
}

impl Series {
    /// The metrics of a controller. Upstream names the queue of `deployment-controller` `deployment`.
    pub(crate) fn of(registry: &Registry, controller: &'static str) -> Self {
        let all = registry.get::<QueueMetrics>();
        let name = [controller.strip_suffix("-controller").unwrap_or(controller)];
        Self {
            adds: all.adds.with(name),
            retries: all.retries.with(name),
            depth: all.depth.with(name),
            waits: all.waits.with(name),
            runs: all.runs.with(name),
        }
    }
}

/// The metrics of all queues of a component.
struct QueueMetrics {
    adds: CounterVec<1>,
    retries: CounterVec<1>,
    depth: GaugeVec<1>,
    waits: HistogramVec<1>,
    runs: HistogramVec<1>,
}

impl Default for QueueMetrics {
    fn default() -> Self {
        let seconds = || HistogramVec::new(["name"], exponential_buckets(10e-9, 10.0, 10));
        Self {
            adds: CounterVec::new(["name"]),
            retries: CounterVec::new(["name"]),
            depth: GaugeVec::new(["name"]),
            waits: seconds(),
            runs: seconds(),
        }
    }
}

impl Collect for QueueMetrics {
    fn collect(&self, page: &mut Page) {
        page.include("workqueue_adds_total", self.adds.clone());
        page.include("workqueue_retries_total", self.retries.clone());
        page.include("workqueue_depth", self.depth.clone());
        page.include("workqueue_queue_duration_seconds", self.waits.clone());
        page.include("workqueue_work_duration_seconds", self.runs.clone());
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_key_waits_from_when_it_is_ready() {
        let (registry, start) = (Registry::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        let shows = |name: &str, value: &str| {
            let page = registry.page().into_text();
            assert!(
                page.contains(&format!("workqueue_{name}{{name=\"job\"}} {value}\n")),
                "{page}"
            );
        };
        let mut queue = MeasuredQueue::default();
        queue.change(at(0), |queue| ["a", "a", "b"].into_iter().for_each(|key| queue.add(key)));
        queue.report_as(Some(Series::of(&registry, "job-controller")));
        queue.change(at(0), |queue| queue.add_at("c", at(4)));
        shows("depth", "2");
        assert_eq!(queue.next(at(1)), Some("a"));
        queue.change(at(1), |queue| queue.add("a"));
        queue.done("a", Outcome::Settled, at(1), at(3));
        assert_eq!([queue.next(at(4)), queue.next(at(5))], [Some("b"), Some("a")]);
        shows("adds_total", "4");
        shows("depth", "1");
        shows("queue_duration_seconds_sum", "7.0");
        shows("work_duration_seconds_sum", "2.0");
        queue.report_as(None);
        shows("depth", "0");
    }
}
