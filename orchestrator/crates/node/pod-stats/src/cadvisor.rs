//! `/metrics/cadvisor`: the cgroups of the node, its pods and their containers, under cAdvisor's
//! names. The counters are read at the time of the scrape.

use std::collections::BTreeMap;
use std::path::Path;

use nix::sys::stat::{major, minor};

use metrics::Page;

use crate::layers::Sizes;
use crate::{Pod, Sample};
use node_host::counters::{self, Disk, Interface, ROOT, Throttling, Traffic, field};
use node_host::{cgroup, disk_usage, machine};
use pod_spec::container::container_digest;
use pod_spec::limits::{SHARES_MAX, SHARES_MIN};

/// Names, in the order of the fields of [`Traffic`].
const RECEIVE: [&str; 4] = [
    "container_network_receive_bytes_total",
    "container_network_receive_packets_total",
    "container_network_receive_errors_total",
    "container_network_receive_packets_dropped_total",
];
const TRANSMIT: [&str; 4] = [
    "container_network_transmit_bytes_total",
    "container_network_transmit_packets_total",
    "container_network_transmit_errors_total",
    "container_network_transmit_packets_dropped_total",
];
/// A value's name, and its key in cgroup v2's `io.stat`.
const DISK: [(&str, &str); 4] = [
    ("container_fs_reads_bytes_total", "rbytes"),
    ("container_fs_writes_bytes_total", "wbytes"),
    ("container_fs_reads_total", "rios"),
    ("container_fs_writes_total", "wios"),
];
/// The `image` label of a pod's traffic. Queries select that by `image!=""`, because other runtimes
/// count it for the pause container.
const SANDBOX: &str = "pause";

/// The labels of one cgroup. Those of a pod have no container, and the node's have no pod.
#[derive(Clone, Copy, Default)]
struct Group<'a> {
    id: &'a str,
    namespace: &'a str,
    pod: &'a str,
    container: &'a str,
    image: &'a str,
    name: &'a str,
}

impl Group<'_> {
    /// Adds a sample with the cgroup's labels.
    fn add(
        &self,
        page: &mut Page,
        metric: &'static str,
        extra: Option<(&'static str, &str)>,
        value: f64,
    ) {
        let Self { id, namespace, pod, container, image, name } = *self;
        let mut labels = vec![
            ("container", container),
            ("id", id),
            ("image", image),
            ("name", name),
            ("namespace", namespace),
            ("pod", pod),
        ];
        labels.extend(extra);
        page.sample(metric, &labels, value);
    }
}

pub(crate) fn page(sample: &Sample, layers: &Sizes, data_dir: &Path) -> String {
    let mut page = Page::default();
    page.sample("machine_cpu_cores", &[], machine::processors() as f64);
    page.sample("machine_memory_bytes", &[], machine::memory() as f64);

    let node = Group { id: ROOT, ..Group::default() };
    usage(&mut page, sample, node);
    network(&mut page, node, "thread-self");

    let disk = Disk::of(data_dir).unwrap_or_default();
    let number = disk_usage::device(data_dir).unwrap_or(0);
    let device = device_path(&format!("{}:{}", major(number), minor(number)));
    let space = |page: &mut Page, group: Group<'_>, used: f64| {
        let label = Some(("device", device.as_str()));
        group.add(page, "container_fs_usage_bytes", label, used);
        let size = disk.capacity_bytes as f64;
        group.add(page, "container_fs_limit_bytes", label, size);
    };
    space(&mut page, node, disk.used_bytes as f64);

    for Pod { object, cgroup, state, runtime, cgroups } in &sample.pods {
        let namespace = object.namespace().unwrap_or_default();
        let pod = Group { id: cgroup, namespace, pod: object.name(), ..Group::default() };
        usage(&mut page, sample, pod);
        cpu_spec(&mut page, pod);
        if object.as_value()["spec"]["hostNetwork"] != true {
            let name = container_digest(object.uid(), SANDBOX);
            let sandbox = Group { image: SANDBOX, name: &name, ..pod };
            network(&mut page, sandbox, &state.pid.to_string());
        }

        for (id, one) in &state.containers {
            let name = runtime.container_digits(id);
            let id = &cgroups[id];
            let group = Group { id, container: &one.name, image: &one.image, name: &name, ..pod };
            usage(&mut page, sample, group);
            cpu_spec(&mut page, group);
            tasks(&mut page, group);
            if let Some(bytes) = layers.get(id) {
                space(&mut page, group, *bytes as f64);
            }
            let metric = "container_start_time_seconds";
            group.add(&mut page, metric, None, one.started_ms as f64 / 1e3);
        }
    }
    page.into_text()
}

/// Adds a cgroup's CPU time, memory, throttling and disk I/O.
fn usage(page: &mut Page, sample: &Sample, group: Group<'_>) {
    let Some(usage) = sample.usage.get(group.id) else { return };
    let id = group.id;
    let v2 = cgroup::is_v2();
    let metric = "container_cpu_usage_seconds_total";
    group.add(page, metric, Some(("cpu", "total")), usage.cpu_ns as f64 / 1e9);

    let memory = cgroup::read(id, "memory", "memory.stat").unwrap_or_default();
    let swap = if v2 { counters::number(id, "memory", "memory.swap.current") } else { None };
    let mut add = |name, value: f64| group.add(page, name, None, value);
    for (name, value) in [
        ("container_memory_working_set_bytes", usage.memory.working_set_bytes),
        ("container_memory_usage_bytes", usage.memory.usage_bytes),
        ("container_memory_rss", usage.memory.rss_bytes),
        ("container_memory_cache", field(&memory, if v2 { "file" } else { "total_cache" })),
        ("container_memory_swap", swap.unwrap_or_else(|| field(&memory, "total_swap"))),
        ("container_spec_memory_limit_bytes", counters::memory_limit(id).unwrap_or(0)),
        ("container_oom_events_total", linux::cgroupfs::oom_kills(id).cast_signed()),
        ("container_last_seen", sample.time.as_second()),
    ] {
        add(name, value as f64);
    }

    if let Some(Throttling { periods, throttled_periods, throttled_ns }) = counters::throttling(id)
    {
        let throttled = throttled_periods as f64;
        let seconds = throttled_ns as f64 / 1e9;
        add("container_cpu_cfs_periods_total", periods as f64);
        add("container_cpu_cfs_throttled_periods_total", throttled);
        add("container_cpu_cfs_throttled_seconds_total", seconds);
    }

    for (number, counts) in disks(id) {
        let device = device_path(&number);
        for ((name, _), count) in DISK.into_iter().zip(counts) {
            group.add(page, name, Some(("device", &device)), count);
        }
    }
}

fn cpu_spec(page: &mut Page, group: Group<'_>) {
    let [quota, period, shares] = if cgroup::is_v2() {
        let read = |file| cgroup::read(group.id, "cpu", file).unwrap_or_default();
        cpu_spec_v2(&read("cpu.max"), &read("cpu.weight"))
    } else {
        ["cpu.cfs_quota_us", "cpu.cfs_period_us", "cpu.shares"]
            .map(|file| counters::number(group.id, "cpu", file))
    };

    for (metric, value) in [
        ("container_spec_cpu_quota", quota),
        ("container_spec_cpu_period", period),
        ("container_spec_cpu_shares", shares),
    ] {
        if let Some(value) = value.filter(|value| *value > 0) {
            group.add(page, metric, None, value as f64);
        }
    }
}

/// Converts `cpu.max` and `cpu.weight` to the quota, period and shares of cgroup v1.
fn cpu_spec_v2(max: &str, weight: &str) -> [Option<i64>; 3] {
    let number = |text: &str| text.trim().parse::<i64>().ok();
    let (quota, period) = max.split_once(' ').unwrap_or_default();
    let least = SHARES_MIN.cast_signed();
    let most = SHARES_MAX.cast_signed();
    let shares = number(weight).map(|weight| least + (weight - 1) * (most - least) / 9999);
    [number(quota), number(period), shares]
}

fn tasks(page: &mut Page, group: Group<'_>) {
    if let Some(list) = cgroup::read(group.id, "cpu", "cgroup.procs") {
        group.add(page, "container_processes", None, list.lines().count() as f64);
    }
    if let Some(threads) = counters::tasks(group.id) {
        group.add(page, "container_threads", None, threads as f64);
    }
}

fn network(page: &mut Page, group: Group<'_>, process: &str) {
    for Interface { name, receive, transmit } in counters::interfaces(process) {
        // The far ends of containers' links, ours and `veth…`, come and go with them.
        if name.starts_with("ve") {
            continue;
        }
        for (names, traffic) in [(RECEIVE, receive), (TRANSMIT, transmit)] {
            let Traffic { bytes, packets, errors, dropped } = traffic;
            for (metric, count) in names.into_iter().zip([bytes, packets, errors, dropped]) {
                group.add(page, metric, Some(("interface", &name)), count as f64);
            }
        }
    }
}

/// The values of [`DISK`] by a device's `MAJOR:MINOR`.
type Disks = BTreeMap<String, [f64; 4]>;

fn disks(group: &str) -> Disks {
    let read = |controller, file| cgroup::read(group, controller, file).unwrap_or_default();
    if cgroup::is_v2() {
        return disks_v2(&read("io", "io.stat"));
    }
    let bytes = read("blkio", "blkio.throttle.io_service_bytes_recursive");
    disks_v1(&bytes, &read("blkio", "blkio.throttle.io_serviced_recursive"))
}

fn disks_v2(stat: &str) -> Disks {
    let disk = |line: &str| {
        let (number, counts) = line.split_once(' ')?;
        let count = |key: &str| {
            counts
                .split(' ')
                .find_map(|field| field.strip_prefix(key)?.strip_prefix('=')?.parse().ok())
        };
        Some((number.to_owned(), DISK.map(|(_, key)| count(key).unwrap_or(0.0))))
    };
    stat.lines().filter_map(disk).collect()
}

fn disks_v1(bytes: &str, operations: &str) -> Disks {
    let mut disks = Disks::new();
    for (first, text) in [(0, bytes), (2, operations)] {
        for line in text.lines() {
            if let [number, way @ ("Read" | "Write"), count] = Vec::from_iter(line.split(' '))[..] {
                let counts = disks.entry(number.to_owned()).or_default();
                counts[first + usize::from(way == "Write")] = count.parse().unwrap_or(0.0);
            }
        }
    }
    disks
}

/// The path of the device `MAJOR:MINOR`. Dashboards select disks by names such as `/dev/sda`.
fn device_path(number: &str) -> String {
    let link = std::fs::read_link(format!("/sys/dev/block/{number}")).unwrap_or_default();
    link.file_name().map_or_else(|| number.to_owned(), |name| format!("/dev/{}", name.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cpu_settings_of_v2_are_given_as_those_of_v1() {
        assert_eq!(cpu_spec_v2("max 100000\n", "1\n"), [None, Some(100_000), Some(2)]);
        assert_eq!(cpu_spec_v2("5000 100000\n", "10000\n"), [5000, 100_000, 262_144].map(Some));
    }

    #[test]
    fn both_versions_of_cgroups_give_the_same_disks() {
        let expected = Disks::from([("8:0".to_owned(), [4096.0, 512.0, 2.0, 1.0])]);
        assert_eq!(
            disks_v2("8:0 rbytes=4096 wbytes=512 rios=2 wios=1 dbytes=9 dios=9\n"),
            expected
        );
        let bytes = "8:0 Read 4096\n8:0 Write 512\n8:0 Total 4608\nTotal 4608\n";
        assert_eq!(disks_v1(bytes, "8:0 Read 2\n8:0 Write 1\nTotal 3\n"), expected);
    }
}
