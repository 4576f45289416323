//! Measures the path of a write.

use super::*;

/// Prints what the path of a write costs without gRPC and engine:
/// `cargo test -p store-raft tests::measure -- --ignored --nocapture`.
#[test]
#[ignore = "measures, proves nothing"]
fn measure() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let callers = std::env::var("MEASURE_CALLERS").unwrap_or_else(|_| "1,8,64,512".into());
    for callers in callers.split(',').map(|callers| callers.parse().unwrap()) {
        let dir =
            tempfile::tempdir_in(std::env::var("MEASURE_DIR").unwrap_or_else(|_| "/tmp".into()))
                .unwrap();
        runtime.block_on(measure_one(dir.path(), callers));
    }
}

#[expect(clippy::print_stdout, reason = "it is what the measurement is for")]
async fn measure_one(dir: &std::path::Path, callers: usize) {
    let config_wal = wal::Config { segment_bytes: wal::SEGMENT_BYTES, ..wal_config() };
    let disk = Arc::new(RealDisk::open(dir).unwrap());
    let wal = Wal::open(disk, config_wal).unwrap();
    let config = RaftConfig { segment_bytes: wal::SEGMENT_BYTES, ..config() };
    let handle = start(config, wal.clone(), Recorder::new(), NoPeers).await.unwrap();
    handle.ready().await.unwrap();
    tokio::time::sleep(Duration::from_secs(2)).await;
    let before = wal.counters();
    let (cpu, began) = (cpu_nanos(), Instant::now());
    let mut tasks = tokio::task::JoinSet::new();
    for caller in 0..callers {
        let handle = handle.clone();
        tasks.spawn(async move {
            let mut latencies = Vec::new();
            while began.elapsed() < Duration::from_secs(3) {
                let asked = Instant::now();
                handle.propose(put(caller)).await.unwrap();
                latencies.push(asked.elapsed());
            }
            latencies
        });
    }
    let mut latencies: Vec<_> = tasks.join_all().await.into_iter().flatten().collect();
    let (elapsed, cpu_after) = (began.elapsed(), cpu_nanos());
    latencies.sort_unstable();
    let after = wal.counters();
    let puts = latencies.len();
    let syncs = after.syncs - before.syncs;
    let per_put = |thread: &str| {
        let nanos = |cpu: &BTreeMap<String, u64>| cpu.get(thread).copied().unwrap_or_default();
        (nanos(&cpu_after) - nanos(&cpu)) as f64 / 1e3 / puts as f64
    };
    println!(
        "{callers:>4} callers: {:>7.0} puts/s, p50 {:?}, p99 {:?}; CPU per put: raft {:.1} µs, wal \
         {:.1} µs; {:.1} puts per sync, {:.0} µs per write and sync",
        puts as f64 / elapsed.as_secs_f64(),
        latencies[puts / 2],
        latencies[puts * 99 / 100],
        per_put("raft"),
        per_put("wal"),
        puts as f64 / syncs as f64,
        (after.busy_nanos - before.busy_nanos) as f64 / 1e3 / syncs as f64,
    );
    handle.shutdown().await;
}

/// Processor time of each thread of this process, by name.
fn cpu_nanos() -> BTreeMap<String, u64> {
    let mut sums = BTreeMap::new();
    for task in std::fs::read_dir("/proc/self/task").unwrap() {
        let path = task.unwrap().path();
        let Ok(name) = std::fs::read_to_string(path.join("comm")) else { continue };
        let Ok(stat) = std::fs::read_to_string(path.join("schedstat")) else { continue };
        let nanos: u64 = stat.split_whitespace().next().unwrap().parse().unwrap();
        *sums.entry(name.trim().to_owned()).or_default() += nanos;
    }
    sums
}
