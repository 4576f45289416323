//! Measures the search beside `zstdcat | rg` on the same logs, and prints a table in Markdown.
//!
//! ```sh
//! cargo run --release -p pod-logs --example search -- [MEGABYTES]    # 1000; needs zstd and rg
//! ```
//!
//! Half of the pods write JSON with random trace ids, and half an access log. `zstd` compresses the
//! shim's files at the archive's level. All files are in the page cache; times are medians.

#![expect(clippy::print_stdout, reason = "printing is what a measurement is for")]

use std::error::Error;
use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use jiff::{SignedDuration, Timestamp};
use pod_logs::archive::{Archive, Level, Query, Retention, Run, Search, Source};

const FILE_BYTES: usize = 10_000_000;
const PODS: usize = 10;
const ROUNDS: usize = 5;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

fn main() -> Result<()> {
    measure(std::env::args().nth(1).map_or(Ok(1000), |megabytes| megabytes.parse())?)
}

fn measure(megabytes: usize) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let retention = Retention { bytes: u64::MAX, ..Retention::default() };
    let archive = Archive::new(dir.path().join("archive"), retention, Box::new(|_| None));
    let files = (megabytes * 1_000_000).div_ceil(FILE_BYTES);
    let archiving = fill(&archive, dir.path(), files)?;

    let [ours, theirs] = ["archive", "zstd"].map(|name| size(&dir.path().join(name)) / 1_000_000);
    let rate = (files * FILE_BYTES) as f64 / 1e6 / archiving.as_secs_f64();
    println!("{megabytes} MB, archived at {rate:.0} MB/s into {ours} MB; by zstd {theirs} MB\n");

    println!("| search | matches | ours | `zstdcat \\| rg -c` |\n|---|---|---|---|");
    let newest = |grep: &str| Query { grep: grep.to_owned(), limit: 1000, ..Query::default() };
    let counted = |grep: &str| Query { histogram: Some(100), ..newest(grep) };
    for (name, query, theirs) in [
        ("a rare word", counted("7f3a9c"), "7f3a9c"),
        ("ignoring case", Query { ignore_case: true, ..counted("deadlock") }, "(?i)deadlock"),
        ("a pattern", counted(r" 50[0-9] \d{4}$"), r" 50[0-9] \d{4}$"),
        ("errors", Query { level: Some(Level::Error), ..counted("") }, r#""level":"error""#),
        ("a histogram of all lines", counted(""), ""),
        ("the newest 1000 of a common word", newest("GET"), "GET"),
    ] {
        let search = Search::new(query)?;
        let (matches, ours) = median(|| Ok(count(&archive, &search)))?;
        let (expected, theirs) = median(|| count_by_rg(&dir.path().join("zstd"), theirs))?;
        assert!(matches == expected || search.query().histogram.is_none(), "{name}: {expected}");
        println!("| {name} | {matches} | {} ms | {} ms |", ours.as_millis(), theirs.as_millis());
    }
    Ok(())
}

/// Has the pods write so many files in turns. Returns the time that archiving them took.
fn fill(archive: &Archive, dir: &Path, files: usize) -> Result<Duration> {
    let mut time = Timestamp::now() - SignedDuration::from_hours(24);
    let mut seed = 1_u64;
    let path = dir.join("pod/container/0.log");
    let mut archiving = Duration::ZERO;
    fs::create_dir_all(dir.join("pod/container"))?;
    fs::create_dir(dir.join("zstd"))?;

    for file in 0..files {
        let mut text = String::new();
        while text.len() < FILE_BYTES {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            time += SignedDuration::from_nanos((seed >> 42).cast_signed());
            writeln!(text, "{time:.9} stdout F {}", line(seed ^ (seed >> 29), file % 2 == 0))?;
        }
        fs::write(&path, text)?;

        let mut zstd = Command::new("zstd");
        zstd.args(["-3", "-q", "-o"]).arg(dir.join(format!("zstd/{file}.zst"))).arg(&path);
        assert!(zstd.status()?.success(), "zstd has failed");

        let source = Source { pod: format!("pod-{}", file % PODS), ..Source::default() };
        let start = Instant::now();
        archive.announce(path.clone(), Run { source, ended: true, is_listed: true });
        archive.release(&path);
        archiving += start.elapsed();
    }
    Ok(archiving)
}

fn line(random: u64, is_json: bool) -> String {
    let item = random % 9973;
    let millis = (random >> 16) % 1500;
    let is_error = (random >> 32) % 500 < 1;
    if is_json {
        let (level, text) =
            if is_error { ("error", "Deadlock detected") } else { ("info", "request served") };
        return format!(
            r#"{{"level":"{level}","caller":"api/handler.go:118","msg":"{text}","path":"/items/{item}","ms":{millis},"trace":"{random:016x}"}}"#
        );
    }

    let client = (random >> 48) % 250;
    let status = if is_error { 503 } else { 200 };
    format!(r#"10.42.0.{client} - - "GET /items/{item} HTTP/1.1" "Mozilla/5.0" {status} {millis}"#)
}

fn count(archive: &Archive, search: &Search) -> u64 {
    let outcome = archive.search(search, Duration::from_hours(1), &AtomicBool::new(false));
    match outcome.histogram {
        Some(histogram) => histogram.counts().map(|[matches, _]| matches).sum(),
        None => outcome.found.into_matches().len() as u64,
    }
}

fn count_by_rg(dir: &Path, pattern: &str) -> Result<u64> {
    let mut shell = Command::new("sh");
    shell.args(["-c", r#"zstdcat *.zst | rg --count --include-zero -e "$0""#, pattern]);
    Ok(String::from_utf8(shell.current_dir(dir).output()?.stdout)?.trim().parse()?)
}

/// The result of `work`, and the median of its times.
fn median(work: impl Fn() -> Result<u64>) -> Result<(u64, Duration)> {
    let mut runs = Vec::new();
    for _ in 0..ROUNDS {
        let start = Instant::now();
        runs.push((work()?, start.elapsed()));
    }
    runs.sort_by_key(|(_, time)| *time);
    Ok(runs[ROUNDS / 2])
}

fn size(dir: &Path) -> u64 {
    let files = fs::read_dir(dir).into_iter().flatten().flatten();
    files.filter_map(|file| file.metadata().ok()).map(|metadata| metadata.len()).sum()
}
