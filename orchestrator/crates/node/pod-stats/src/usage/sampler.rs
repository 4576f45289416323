//! Reads the kernel's counters of the node, of each running container and of each pod's network,
//! once in each slot of the hour.
//!
//! A rate needs two readings. So a source that is new stays due until it was read again, a second
//! later, while the others are left alone. No directory is listed.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use super::history::Metric;
use super::ring::Range;
use crate::{Config, PodView};
use api::Object;
use api::kinds::POD;
use api::resources::PodResources;
use node_host::cgroup;
use node_host::counters::{self, Disk, ROOT};
use pod_spec::container::latest_attempt;
use shim::ContainerPhase;

/// A value, with the name of its container or else an empty one.
pub(super) type Point = (String, Metric, f32);

/// The values of one pass.
#[derive(Default)]
pub(super) struct Sample {
    pub(super) node: Vec<Point>,
    pub(super) pods: Vec<(Arc<Object>, Vec<Point>)>,
}

/// The counters of a source at one moment. No source has all of them.
#[derive(Debug, Clone, Copy, Default)]
struct Reading {
    cpu_ns: Option<i64>,
    /// The periods of a CPU limit: all, and the throttled ones.
    periods: Option<[i64; 2]>,
    /// Bytes received and sent.
    traffic: Option<[u64; 2]>,
    memory: Option<i64>,
    disk: Option<u64>,
}

impl Reading {
    fn of_cgroup(group: &str) -> Self {
        Self {
            cpu_ns: counters::cpu(group),
            periods: counters::throttling(group)
                .map(|counts| [counts.periods, counts.throttled_periods]),
            memory: counters::working_set(group),
            ..Self::default()
        }
    }

    /// The metrics of this reading, `seconds` after `before`. A counter that went back gives no
    /// rate.
    #[expect(clippy::cast_possible_truncation, reason = "a graph needs no more digits")]
    fn values(&self, before: &Self, seconds: f64) -> impl Iterator<Item = (Metric, f32)> + use<> {
        let traffic = |way: usize| self.traffic?[way].checked_sub(before.traffic?[way]);
        let cpu_ns = self.cpu_ns.zip(before.cpu_ns).map(|(new, old)| new - old);
        let throttling = (self.periods.zip(before.periods))
            .map(|(new, old)| (new[1] - old[1]) as f64 / (new[0] - old[0]).max(1) as f64);

        let all = [
            (Metric::Cpu, cpu_ns.map(|ns| ns as f64 / 1e9 / seconds)),
            (Metric::Memory, self.memory.map(|bytes| bytes as f64)),
            (Metric::Throttling, throttling.map(|share| share.min(1.0))),
            (Metric::Receive, traffic(0).map(|bytes| bytes as f64 / seconds)),
            (Metric::Transmit, traffic(1).map(|bytes| bytes as f64 / seconds)),
            (Metric::Disk, self.disk.map(|bytes| bytes as f64)),
        ];
        let sound = |value: &f64| *value >= 0.0;
        all.into_iter()
            .filter_map(move |(metric, value)| Some((metric, value.filter(sound)? as f32)))
    }
}

/// The node, one attempt of a container, or the network of one sandbox.
struct Source {
    /// The source's cgroup, or its process in `/proc`.
    path: String,
    last: Option<(Instant, Reading)>,
    /// The slot in which the source last gave rates.
    done: Option<i64>,
}

/// The sources of the last pass, by the pod's uid and a name within the pod.
type Sources = BTreeMap<(String, String), Source>;

/// Remembers the last reading of each source.
pub(super) struct Sampler {
    /// The interface that has the node's address.
    uplink: Option<String>,
    sources: Sources,
}

impl Sampler {
    pub(super) fn new(node_ip: IpAddr) -> Self {
        let has_it = |interface: &nix::ifaddrs::InterfaceAddress| {
            let Some(address) = interface.address else { return false };
            let v4 = address.as_sockaddr_in().map(|socket| IpAddr::from(socket.ip()));
            v4.or_else(|| Some(address.as_sockaddr_in6()?.ip().into())) == Some(node_ip)
        };
        let uplink = nix::ifaddrs::getifaddrs().ok().and_then(|mut all| all.find(has_it));
        Self { uplink: uplink.map(|interface| interface.interface_name), sources: Sources::new() }
    }

    /// Whether a source waits for its second reading.
    pub(super) fn has_new_sources(&self) -> bool {
        self.sources.values().any(|source| source.done.is_none())
    }

    /// Reads the sources that are due at the time `now`, and forgets those that are gone.
    pub(super) fn sample(&mut self, config: &Config, pods: Vec<PodView>, now: i64) -> Sample {
        let known = std::mem::take(&mut self.sources);
        let mut pass = Pass { slot: Range::HOUR.slot(now), known, seen: &mut self.sources };

        let read_node = |group: &str| Reading {
            periods: None,
            traffic: traffic("thread-self", |name| Some(name) == self.uplink.as_deref()),
            disk: Disk::of(&config.data_dir).map(|disk| disk.used_bytes),
            ..Reading::of_cgroup(group)
        };
        let node = pass.read(("", ""), "", &|| ROOT.to_owned(), &read_node);

        let mut sample = Sample { node, pods: Vec::new() };
        for pod in pods {
            let points = pass.read_pod(&config.cgroup_root, &pod);
            if !points.is_empty() {
                sample.pods.push((pod.object, points));
            }
        }
        sample
    }
}

/// One round of readings. Each source that still exists moves from `known` to `seen`.
struct Pass<'a> {
    slot: i64,
    known: Sources,
    seen: &'a mut Sources,
}

impl Pass<'_> {
    fn read_pod(&mut self, cgroup_root: &str, view: &PodView) -> Vec<Point> {
        let PodView { object: pod, state, runtime } = view;
        let uid = pod.uid();
        let mut points = Vec::new();
        let mut runs = false;
        let has_ended = POD.scheme().terminal_phase(pod).is_some();
        for (id, one) in &state.containers {
            let is_running = one.phase == ContainerPhase::Running;
            if is_running {
                let locate = || {
                    let class = PodResources::of(pod).qos_class();
                    let of_pod = cgroup::of_pod(cgroup_root, class, uid);
                    runtime.container_cgroup(&of_pod, id)
                };
                points.extend(self.read((uid, id), &one.name, &locate, &Reading::of_cgroup));
            }

            // A container in a crash loop is hardly ever seen running.
            let is_latest =
                latest_attempt(state, &one.name).is_some_and(|(latest, _)| latest == id);
            if is_latest && (is_running || (one.attempt > 0 && !has_ended)) {
                points.push((one.name.clone(), Metric::Restarts, one.attempt as f32));
            }
            runs |= is_running;
        }

        if runs && !pod.flag("/spec/hostNetwork") {
            let sandbox = state.pid.to_string();
            let read = |process: &str| Reading {
                traffic: traffic(process, |_| true),
                ..Reading::default()
            };
            points.extend(self.read((uid, &sandbox), "", &|| sandbox.clone(), &read));
        }
        points
    }

    /// The points of one source, if it is due.
    fn read(
        &mut self,
        (uid, name): (&str, &str),
        container: &str,
        locate: &dyn Fn() -> String,
        read: &dyn Fn(&str) -> Reading,
    ) -> Vec<Point> {
        let key = (uid.to_owned(), name.to_owned());
        let new = || Source { path: locate(), last: None, done: None };
        let source = self.known.remove(&key).unwrap_or_else(new);
        let source = self.seen.entry(key).or_insert(source);
        if source.done == Some(self.slot) {
            return Vec::new();
        }

        let now = Instant::now();
        let reading = read(&source.path);
        let last = source.last.replace((now, reading));
        // A first reading gives no rates, so the source stays due.
        source.done = if last.is_some() { Some(self.slot) } else { None };

        let (then, before) = last.unwrap_or_else(|| (now, Reading::default()));
        let values = reading.values(&before, (now - then).as_secs_f64());
        values.map(|(metric, value)| (container.to_owned(), metric, value)).collect()
    }
}

/// The bytes received and sent by some interfaces in the network namespace of a process.
fn traffic(process: &str, counts: impl Fn(&str) -> bool) -> Option<[u64; 2]> {
    let all = counters::interfaces(process).into_iter().filter(|interface| counts(&interface.name));
    all.map(|interface| [interface.receive.bytes, interface.transmit.bytes])
        .reduce(|sum, bytes| [sum[0] + bytes[0], sum[1] + bytes[1]])
}

#[cfg(test)]
mod tests {
    use super::*;
    use Metric::{Cpu, Memory, Receive, Throttling, Transmit};

    fn reading(cpu_ns: i64, periods: [i64; 2], traffic: [u64; 2]) -> Reading {
        let (cpu_ns, periods, traffic) = (Some(cpu_ns), Some(periods), Some(traffic));
        Reading { cpu_ns, periods, traffic, memory: Some(7), disk: None }
    }

    #[test]
    fn rates_need_two_readings_of_counters_that_have_not_gone_back() {
        let (old, new) = (reading(1, [10, 5], [0, 9]), reading(1_000_000_001, [30, 10], [60, 9]));
        let values = |now: &Reading, before| Vec::from_iter(now.values(before, 2.0));
        let all = [(Cpu, 0.5), (Memory, 7.0), (Throttling, 0.25), (Receive, 30.0), (Transmit, 0.0)];
        assert_eq!(values(&new, &old), all);
        assert_eq!(values(&old, &new), [(Memory, 7.0), (Transmit, 0.0)]);
        assert_eq!(Vec::from_iter(new.values(&Reading::default(), 0.0)), [(Memory, 7.0)]);
    }
}
