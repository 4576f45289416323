//! Pods and Services come and go for a long time, and no machine's use of anything may grow.
//!
//! Each round fills a new namespace, uses it, deletes it and samples every machine. The first third
//! of the rounds is the warm-up. A leak raises a gauge's floor, which a pending clean-up or
//! compaction does not, so the lowest sample of the last third is compared with that of the second.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use nix::unistd::Pid;
use serde_json::Value;

use super::run::Report;
use super::{api, work};
use crate::machines::{Machine, Machines};
use crate::process::eventually;

/// What is kept on purpose reaches its steady size within minutes. Events go with their namespace.
const RETENTIONS: [&str; 3] =
    ["--history-retention=1m", "--compaction-interval=30", "--log-retention=1m"];
const REPLICAS: usize = 4;
const ROUNDS_MIN: usize = 6;
/// Between the end of a namespace and the samples.
const REST: Duration = Duration::from_secs(2);

/// A name; how far the floor may rise; and a script that prints the value on a machine. It runs in
/// the data directory, with the pid of `up` in `$up` and the name in the pods' cgroup in `$group`.
const GAUGES: [(&str, u64, &str); 14] = [
    // A node keeps up to 4 MB of ended pods' usage, in memory and on disk, whatever the flags.
    ("memory, KiB", 4096, "awk '/^RssAnon/ {print $2}' /proc/$up/status"),
    ("disk, KiB", 4096, "du -skx --exclude=wal --exclude='orchestrator.log*' | cut -f1"),
    // The log of the store grows and shrinks by segments.
    ("WAL, KiB", 65536, "find . -xdev -path '*/wal/*' -printf '%k\\n' | sum"),
    ("files", 16, "find . -xdev | wc -l"),
    // Connections and threads are pooled.
    ("descriptors", 4, "ls /proc/$up/fd | wc -l"),
    ("threads", 4, "ls /proc/$up/task | wc -l"),
    ("links", 0, "ip -o link | wc -l"),
    ("routes", 0, "ip -o route show table all | wc -l"),
    // A machine learns of another when they first talk.
    ("neighbours", 4, "{ ip neighbour; bridge fdb; } | wc -l"),
    ("nft words", 0, "nft --stateless list ruleset | wc -w"),
    ("mounts", 0, "wc -l </proc/$up/mountinfo"),
    ("cgroups", 0, r#"find /sys/fs/cgroup -type d -path "*$group*" | wc -l"#),
    ("namespaces", 0, "{ ip netns list-id; grep nsfs /proc/$up/mountinfo; held; } | wc -l"),
    ("processes", 0, "processes | wc -l"),
];

/// Processes are those with the machine's host name or in its pods' cgroups, but for the script's
/// own, which are in the data directory. `held` lists the namespaces that they are in or have open.
const FUNCTIONS: &str = r#"set +e
sum() { awk '{total += $1} END {print total + 0}'; }
processes() {
    { find /proc/[0-9]*/ns/uts -lname "*$(stat -Lc %i /proc/$up/ns/uts)*"
      grep -l "$group" /proc/[0-9]*/cgroup
    } | cut -d/ -f1-3 | sort -u | while read -r p; do
        [ -e $p/cwd ] && ! [ $p/cwd -ef . ] && echo $p
    done
}
held() { for p in $(processes); do readlink $p/ns/* $p/fd/*; done | grep -E '^(net|mnt|pid|ipc|uts|user):' | sort -u; }"#;

/// Soaks three masters and a node, which get further `flags`.
///
/// # Errors
/// When `time` was too short for a verdict.
pub fn run(time: Duration, flags: &[String], stop: &AtomicBool) -> Result<Report, String> {
    let flags = Vec::from_iter(RETENTIONS.into_iter().chain(flags.iter().map(String::as_str)));
    let cluster = Machines::up("soak", 3, 1, &flags);
    let mut machines =
        Vec::from_iter(cluster.all().map(|it| (it, it.pid().expect("`up` runs"), Vec::new())));
    let (start, mut rounds) = (Instant::now(), 0);
    while start.elapsed() < time && !stop.load(Ordering::Relaxed) {
        rounds += 1;
        come_and_go(&cluster, &format!("soak-{rounds}"));
        std::thread::sleep(REST);
        for (machine, up, samples) in &mut machines {
            let sample = sample(machine, *up);
            eprintln!("{:>5} s  {:<9}{sample:?}", start.elapsed().as_secs(), machine.name());
            samples.push(sample);
        }
    }
    if rounds < ROUNDS_MIN {
        return Err(format!("only {rounds} rounds of at least {ROUNDS_MIN}: raise --time"));
    }
    let mut report = Report::default();
    let names: String = cluster.all().map(|it| format!("{:>24}", it.name())).collect();
    report.figures.push(format!("{:<20}{names}", "LOWEST IN EACH THIRD"));
    for (index, (gauge, slack, _)) in GAUGES.into_iter().enumerate() {
        let mut row = format!("{gauge:<20}");
        for (machine, _, samples) in &machines {
            let [first, second, last] = floors(&Vec::from_iter(samples.iter().map(|it| it[index])));
            row += &format!("{first:>10}{second:>7}{last:>7}");
            if last > second + slack {
                let name = machine.name();
                report.problems.push(format!("{gauge} of {name} grew from {second} to {last}"));
            }
        }
        report.figures.push(row);
    }
    report.figures.push(format!("{rounds} namespaces and Services, {} pods", rounds * REPLICAS));
    Ok(report)
}

fn come_and_go(cluster: &Machines, namespace: &str) {
    // The shared address may move on a busy host, which breaks its connections.
    let client = cluster.via(&cluster.masters[0]);
    let kubectl = |args: &str| client.kubectl(&format!("-n {namespace} {args}"));
    kubectl(&format!("create namespace {namespace}"));
    let [deployment, service] = work::web(namespace, REPLICAS);
    client.apply(&format!("{deployment}{service}"));
    kubectl("rollout status deployment/web --timeout=2m");
    let url = format!("http://{}/", kubectl("get service web -o jsonpath={.spec.clusterIP}"));
    for machine in cluster.all() {
        eventually("the Service answers", || machine.http(&url).ok());
    }
    kubectl("logs -l app=web");
    kubectl("exec deployment/web -- testbox env");
    kubectl(&format!("delete namespace {namespace} --timeout=2m"));
}

/// The value of each gauge.
fn sample(machine: &Machine, up: Pid) -> Vec<u64> {
    assert_eq!(machine.pid(), Some(up), "`up` has ended on {}", machine.name());
    let record = std::fs::read(machine.data_dir().join("cluster.json")).expect("`up` writes it");
    let record: Value = serde_json::from_slice(&record).expect("it is JSON");
    let group = api::text(&record["node"]["name"]);
    let scripts = GAUGES.map(|(.., script)| script).join("\n");
    let printed = machine.sh(&format!(
        "up={up} group={group}; cd \"$ORCHESTRATOR_DATA_DIR\"\n{FUNCTIONS}\n{scripts}"
    ));
    let values = Vec::from_iter(printed.lines().flat_map(str::parse::<u64>));
    assert_eq!(values.len(), GAUGES.len(), "each gauge prints a number:\n{printed}");
    values
}

/// The lowest sample of each third.
fn floors(samples: &[u64]) -> [u64; 3] {
    [0, 1, 2].map(|third| {
        let part = &samples[samples.len() * third / 3..samples.len() * (third + 1) / 3];
        *part.iter().min().expect("there are at least three samples")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leak_raises_the_floor_and_a_late_clean_up_does_not() {
        assert_eq!(floors(&[1, 4, 5, 9, 5, 30, 9]), [1, 5, 5]);
        assert_eq!(floors(&[1, 4, 30, 5, 6, 9, 7]), [1, 5, 6]);
    }
}
