//! The archive as the kubelet uses it, beside a stand-in for the shim.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write as _;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use jiff::Timestamp;
use nix::sys::stat::Mode;
use parking_lot::Mutex;

use crate::archive::segment::Segment;
use crate::archive::stream::timestamp;
use crate::archive::*;

const SECOND: i64 = 1_000_000_000;

struct Node {
    dir: tempfile::TempDir,
    retention: Retention,
    archive: Archive,
    /// The uid of every namespace.
    namespace: Arc<Mutex<Option<String>>>,
    /// Advances by a millisecond with each record.
    now: i64,
}

impl Node {
    fn new(retention: Retention) -> Self {
        let archive = Archive::new(PathBuf::new(), retention, Box::new(|_| None));
        let namespace = Arc::new(Mutex::new(Some("first".to_owned())));
        let dir = tempfile::tempdir().expect("a directory");
        let mut node = Self { dir, retention, archive, namespace, now: 1_800_000_000 * SECOND };
        node.restart();
        node
    }

    /// As after a kill: nothing is written at the end.
    fn restart(&mut self) {
        let namespace = Arc::clone(&self.namespace);
        let uid = Box::new(move |_: &str| namespace.lock().clone());
        self.archive = Archive::new(self.dir.path().join("logs"), self.retention, uid);
    }

    fn path(&self, pod: &str) -> PathBuf {
        self.dir.path().join(pod).join("c/0.log")
    }

    /// A pod's name has the form `APP[-SUFFIX][.NAMESPACE]`.
    fn announce(&self, pod: &str, ended: bool) {
        let app = pod.split('-').next().expect("a first part");
        let source = Source {
            namespace: pod.split_once('.').map_or("ns", |(_, namespace)| namespace).into(),
            pod: pod.into(),
            uid: format!("uid-{pod}"),
            labels: [("app", app)].into_iter().collect(),
            owners: vec![format!("Deployment/{app}")],
            ..Source::default()
        };
        self.archive.announce(self.path(pod), Run { source, ended, is_listed: true });
    }

    fn write_records(&mut self, pod: &str, records: impl IntoIterator<Item = String>) {
        let mut bytes = Vec::new();
        for record in records {
            self.now += SECOND / 1000;
            writeln!(bytes, "{:.9} {record}", timestamp(self.now)).expect("in memory");
        }
        fs::create_dir_all(self.dir.path().join(pod).join("c")).expect("made");
        let file = fs::OpenOptions::new().create(true).append(true).open(self.path(pod));
        file.expect("opens").write_all(&bytes).expect("written");
        self.archive.touch(self.path(pod));
    }

    fn write(&mut self, pod: &str, numbers: std::ops::Range<u32>) {
        self.write_records(pod, numbers.map(|n| format!("stdout F {}", text(n))));
    }

    fn rotate(&self, pod: &str) {
        self.rotate_keeping(pod, 4);
    }

    fn rotate_keeping(&self, pod: &str, old_files: u32) {
        let name = |n| self.path(pod).with_file_name(format!("0.log.{n}"));
        (1..old_files).rev().for_each(|n| _ = fs::rename(name(n), name(n + 1)));
        fs::rename(self.path(pod), name(1)).expect("renamed");
    }

    fn maintain(&self) -> Option<Timestamp> {
        self.archive.maintain(timestamp(self.now), true)
    }

    /// A pod that writes and is deleted.
    fn run(&mut self, pod: &str, numbers: std::ops::Range<u32>) {
        self.write(pod, numbers);
        self.announce(pod, true);
        self.archive.release(&self.dir.path().join(pod));
        self.maintain();
    }

    /// The only stream's lines from `from` on, read in small batches.
    fn read(&self, from: u64) -> Batch {
        let [stream] = &self.archive.streams()[..] else { panic!("not one stream") };
        let mut all = Batch { next: from, ..Batch::default() };
        while all.next < stream.end {
            let batch = self.archive.read(stream.id, all.next, 100_000).expect("read");
            assert!(batch.next > all.next);
            (all.next, all.skipped) = (batch.next, all.skipped + batch.skipped);
            all.lines.extend(batch.lines);
        }
        all
    }

    fn search(&self, query: Query) -> Outcome {
        let search = Search::new(query).expect("a sound query");
        self.archive.search(&search, Duration::from_secs(600), &AtomicBool::new(false))
    }

    fn grep(&self, pattern: &str) -> Vec<u32> {
        numbers(self.search(query(pattern)).found.into_matches().iter().map(|one| &one.line))
    }

    fn files(&self, extension: &str) -> Vec<PathBuf> {
        let all = fs::read_dir(self.dir.path().join("logs")).expect("lists").flatten();
        let mut all = Vec::from_iter(all.map(|entry| entry.path()));
        all.retain(|path| path.extension().is_some_and(|own| own == extension));
        all.sort();
        all
    }
}

fn text(n: u32) -> String {
    let level = if n % 100 == 7 { "ERROR" } else { "INFO" };
    format!("{n} {level} {:08x} {}end", crc32fast::hash(&n.to_le_bytes()), "-".repeat(150))
}

fn query(pattern: &str) -> Query {
    Query { grep: pattern.into(), limit: 100_000, ..Query::default() }
}

fn numbers<'a>(lines: impl IntoIterator<Item = &'a Line>) -> Vec<u32> {
    let number = |line: &Line| line.text.split(' ').next()?.parse().ok();
    lines.into_iter().map(|line| number(line).expect("a numbered line")).collect()
}

#[test]
fn a_line_keeps_its_position_through_rotations_kills_and_deletion() {
    let mut node = Node::new(Retention::default());
    node.announce("a", false);
    let mut shipped = Batch::default();
    for round in 0..12 {
        node.write("a", round * 1500..round * 1500 + 1000);
        node.write_records("a", [format!("stdout P {} ", round * 1500 + 1000)]);
        node.rotate("a");
        node.write_records("a", ["stderr F 0 between".into(), "stdout F rest".into()]);
        if round % 2 == 0 {
            node.maintain();
        }
        if round % 3 == 0 {
            node.restart();
        }
        let batch = node.read(shipped.next);
        assert_eq!((batch.lines.len(), batch.skipped), (1002, 0), "round {round}");
        assert!(batch.lines[1000].text.ends_with("00 rest"));
        shipped.next = batch.next;
        shipped.lines.extend(batch.lines);
    }
    let id = node.archive.streams()[0].id;
    node.archive.release(&node.path("a"));
    node.restart();
    assert!(node.read(0) == shipped && node.files("tail").is_empty() && !node.path("a").exists());
    let stream = &node.archive.streams()[0];
    assert!(stream.gone && stream.ended && stream.id.to_string().parse() == Ok(id));
}

#[test]
fn a_kill_between_a_segment_and_its_checkpoint_doubles_nothing() {
    let mut node = Node::new(Retention::default());
    node.announce("a", false);
    node.write("a", 0..10);
    node.rotate("a");
    node.write("a", 10..20);
    node.read(0);
    let checkpoint = node.files("tail").remove(0);
    let before = fs::read(&checkpoint).expect("there");
    node.maintain();
    fs::write(&checkpoint, before).expect("written");
    fs::write(checkpoint.with_extension("unfinished"), "torn").expect("written");
    node.restart();
    node.run("a", 20..30);
    assert_eq!(node.grep(""), Vec::from_iter(0..30));
    assert!(node.files("unfinished").is_empty());
}

#[test]
fn files_that_rotate_while_nobody_looks_are_kept_or_reported() {
    for (old_files, rotations, lost) in [(4, 4, 0..0), (4, 6, 10..20), (8, 8, 0..0), (1, 3, 10..20)]
    {
        let mut node = Node::new(Retention::default());
        node.announce("a", false);
        node.write("a", 0..10);
        let from = node.read(0).next;
        node.restart();
        for file in 1..=rotations {
            node.rotate_keeping("a", old_files);
            node.write("a", file * 10..file * 10 + 10);
        }
        node.maintain();
        let batch = node.read(from);
        let kept = (10..rotations * 10 + 10).filter(|n| !lost.contains(n));
        assert_eq!(numbers(&batch.lines), Vec::from_iter(kept));
        assert_eq!(batch.skipped > 0, !lost.is_empty());
    }
}

#[test]
fn a_file_that_is_emptied_by_hand_goes_on_at_new_positions() {
    let mut node = Node::new(Retention::default());
    node.announce("a", false);
    node.write("a", 0..10);
    let from = node.read(0).next;
    fs::write(node.path("a"), "").expect("emptied");
    node.write("a", 10..40);
    assert_eq!(numbers(&node.read(from).lines), Vec::from_iter(10..40));
    assert_eq!(node.grep(""), Vec::from_iter(10..40));
}

#[test]
fn damage_costs_one_block_or_one_file_and_is_reported() {
    let mut node = Node::new(Retention::default());
    node.run("a", 0..3000);
    let file = node.files("zlog").remove(0);
    let mut bytes = fs::read(&file).expect("there");
    *bytes.last_mut().expect("not empty") ^= 1;
    fs::write(&file, &bytes).expect("written");
    let (batch, outcome) = (node.read(0), node.search(query("")));
    assert!(batch.skipped > 0 && (2000..3000).contains(&batch.lines.len()));
    assert_eq!(outcome.found.into_matches().len(), batch.lines.len());
    assert!(outcome.problem.is_some_and(|text| text.contains("checksum")));

    node.run("b", 0..1);
    node.run("c", 1..2);
    fs::write(&file, &bytes[..40]).expect("written");
    let later = node.files("zlog").remove(1);
    fs::write(&later, b"OLOG\x02\0\0\0\0\0\0\0\0\0\0\0").expect("written");
    node.restart();
    assert_eq!(node.grep(""), [1]);
    assert!(!file.exists() && later.exists());
}

#[test]
fn the_largest_writer_loses_first_and_all_expire() {
    let mut node = Node::new(Retention { bytes: 40 << 10, age: Duration::from_secs(60) });
    node.run("quiet", 0..1);
    (1..30).for_each(|n| node.run(&format!("noisy-{n}"), n..n + 1));
    assert_eq!(node.grep(""), Vec::from_iter((0..1).chain(21..30)));
    assert!(node.archive.halve());
    assert_eq!(node.grep(""), [0, 26, 27, 28, 29]);
    node.now = nanoseconds(node.maintain().expect("something expires"));
    node.maintain();
    assert_eq!(node.grep(""), [26, 27, 28, 29]);
    node.now += 60 * SECOND;
    assert_eq!((node.maintain(), node.files("zlog").len(), node.archive.halve()), (None, 0, false));
    assert!(node.archive.streams().is_empty());
}

#[test]
fn many_small_workloads_displace_no_log_of_another_namespace() {
    let mut node = Node::new(Retention { bytes: 40 << 10, ..Retention::default() });
    (0..4).for_each(|n| node.run(&format!("web-{n}.quiet"), n..n + 1));
    (4..30).for_each(|n| node.run(&format!("job{n}.busy"), n..n + 1));
    assert_eq!(node.grep(""), Vec::from_iter((0..4).chain(24..30)));
}

#[test]
fn no_link_below_the_folder_of_all_pods_is_followed() {
    let mut node = Node::new(Retention::default());
    node.write("outside", 0..1);
    let outside = node.path("outside");
    for (pod, depth) in [("file", 0), ("container", 1), ("pod", 2)] {
        let link = node.path(pod).ancestors().nth(depth).expect("deep enough").to_owned();
        fs::create_dir_all(link.parent().expect("a folder")).expect("made");
        symlink(outside.ancestors().nth(depth).expect("deep enough"), link).expect("made");
        node.announce(pod, false);
    }
    node.write("fifo", 1..2);
    nix::unistd::mkfifo(&node.path("fifo").with_extension("log.1"), Mode::S_IRWXU).expect("made");
    node.announce("fifo", false);
    assert_eq!(node.grep(""), [1]);
    node.archive.release(node.dir.path());
    assert!(node.grep("") == [1] && outside.exists() && !node.path("fifo").exists());

    let root = node.dir.path().join("root");
    symlink(node.dir.path(), &root).expect("made");
    let log = root.join("outside/c/0.log");
    assert!(LogFolder::of(&log).and_then(|folder| folder.open(&log)).expect("read").is_some());
}

#[test]
fn without_retention_only_the_shims_files_are_read() {
    let mut node = Node::new(Retention { bytes: 0, ..Retention::default() });
    node.announce("a", false);
    for file in 0..7 {
        node.write("a", file..file + 1);
        node.maintain();
        node.rotate("a");
    }
    node.write("a", 7..8);
    node.maintain();
    let batch = node.read(0);
    assert_eq!(
        (numbers(&batch.lines), batch.skipped),
        (vec![3, 4, 5, 6, 7], batch.lines[0].position)
    );
    node.run("a", 8..9);
    assert!(node.archive.streams().is_empty() && node.files("zlog").is_empty());
}

#[test]
fn a_deleted_namespace_is_hidden_at_once_and_removed_once_it_is_shipped() {
    let mut node = Node::new(Retention::default());
    node.archive.await_shipping();
    node.run("a", 0..1);
    let granted = |uid: &str, grant| {
        let grants = Some(BTreeMap::from([(uid.to_owned(), grant)]));
        node.search(Query { grants, ..query("") }).found.into_matches().len()
    };
    let named = |pod: &str| Grant::Named([pod.to_owned()].into());
    assert_eq!([granted("first", Grant::All), granted("second", Grant::All)], [1, 0]);
    assert_eq!([granted("first", named("a")), granted("first", named("b"))], [1, 0]);
    *node.namespace.lock() = Some("second".into());
    node.archive.touch_namespaces();
    node.maintain();
    assert!(node.grep("").is_empty());
    node.archive.acknowledge(node.archive.streams()[0].id, node.read(0).next);
    assert!(node.files("zlog").is_empty());
}

/// Two pods in turns: one is deleted, and the other has a segment and a live file.
fn two_pods() -> Node {
    let mut node = Node::new(Retention::default());
    node.announce("b", false);
    node.write("a", 0..9000);
    node.write("b", 9000..18_000);
    node.rotate("b");
    node.write("b", 18_000..18_001);
    node.run("a", 18_001..19_000);
    node.write("b", 19_000..22_000);
    node
}

#[test]
fn a_pattern_sees_each_line_alone() {
    let node = two_pods();
    assert_eq!(node.grep("^(5|18000|21999) "), [5, 18_000, 21_999]);
    for pattern in [r"\A77 ", r"(?-m)^77 .*end$", r"(?s)^77 .*", r"^77 [^x]*end\z"] {
        assert_eq!(node.grep(pattern), [77], "{pattern}");
    }
    for pattern in ["stdout", r"end\s+5 ", "^$", "error", r"\w{64}"] {
        assert!(node.grep(pattern).is_empty(), "{pattern}");
    }
    let count = |query| node.search(query).found.into_matches().len();
    assert_eq!(count(Query { ignore_case: true, ..query("error") }), 220);
    assert_eq!(count(Query { level: Some(Level::Warn), ..query("") }), 220);
    assert_eq!(count(Query { label_selector: "app in (b)".into(), ..query("ERROR") }), 120);
    assert_eq!(count(Query { owner: "Deployment/a".into(), ..query("ERROR") }), 100);
    let last = node.now;
    assert_eq!(
        count(Query { since: Some(last - 2 * SECOND), until: Some(last - SECOND), ..query("") }),
        1001
    );
    assert!(Search::new(query("(")).is_err_and(|text| text.contains("unclosed group")));
}

#[test]
fn pods_are_selected_and_lines_excluded_by_patterns() {
    let node = two_pods();
    let count = |query| node.search(query).found.into_matches().len();
    assert_eq!(count(Query { pod_pattern: "^[b-z]".into(), ..query("ERROR") }), 120);
    assert_eq!(count(Query { exclude: "info".into(), ignore_case: true, ..query("") }), 220);
    assert_eq!(count(Query { exclude: r"^\d{3,} ".into(), ..query("ERROR") }), 1);
    let broken = Search::new(Query { pod_pattern: "(".into(), ..query("") });
    assert!(broken.is_err_and(|text| text.starts_with("podPattern: ")));
}

#[test]
fn a_pattern_sees_a_line_without_its_colours_unless_it_asks_for_them() {
    let mut node = Node::new(Retention::default());
    let excluding = Query { exclude: "id=7f".into(), ..query("") };
    let cases = [
        (query("id=7f$"), vec![1, 2]),
        (query("36m"), vec![3]),
        (query(r"\x1B\[36m"), vec![1]),
        (excluding, vec![3]),
    ];
    let follower = |query: &Query| node.search(Query { follow: true, ..query.clone() }).follower;
    let followers = Vec::from_iter(cases.iter().map(|(query, _)| follower(query)));
    let lines = ["1 \x1b[36mid=\x1b[0m7f\x1b[K", "2 id=7f", "3 took 36ms"];
    node.write_records("a", lines.map(|line| format!("stdout F {line}")));
    node.announce("a", false);
    for ((query, expected), mut follower) in cases.iter().zip(followers) {
        let found = node.search(query.clone()).found.into_matches();
        assert_eq!(numbers(found.iter().map(|one| &one.line)), *expected, "{query:?}");
        assert_eq!(follower.read().len(), expected.len(), "{query:?}");
    }
    node.run("a", 0..0);
    let archived = node.search(query("^1 id=7f")).found.into_matches();
    assert_eq!(archived[0].line.text, lines[0]);
}

/// A warning with a trace of 150 kB, and a line that has no level.
fn trace() -> Vec<String> {
    let frames = (1..100).map(|n| format!("\tat shop.Bank.call{n}({})", "-".repeat(1500)));
    let lines = ["WARN no answer".to_owned()].into_iter().chain(frames).chain(["served".into()]);
    lines.map(|line| format!("stderr F {line}")).collect()
}

fn count_by_level(node: &Node) -> [usize; 3] {
    let count = |level| node.search(Query { level, ..query("") }).found.into_matches().len();
    [None, Some(Level::Warn), Some(Level::Error)].map(count)
}

#[test]
fn a_trace_keeps_its_level_across_reads_blocks_and_files() {
    let mut node = Node::new(Retention::default());
    node.announce("a", false);
    let warnings = Query { level: Some(Level::Warn), follow: true, ..query("") };
    let mut follower = node.search(warnings).follower;
    let mut followed = 0;
    for (nth, part) in [trace(), trace(), trace(), trace()].concat().chunks(30).enumerate() {
        node.write_records("a", part.to_vec());
        followed += follower.read().len();
        if nth == 8 {
            node.rotate("a");
        }
        node.maintain();
    }
    assert_eq!((followed, count_by_level(&node)), (400, [404, 400, 0]));
    assert_eq!(node.read(0).lines.iter().filter(|it| it.level == Some(Level::Warn)).count(), 400);
    node.run("a", 0..0);
    node.restart();
    assert_eq!(count_by_level(&node), [404, 400, 0]);
}

#[test]
fn a_match_in_a_trace_brings_the_whole_entry_across_blocks_and_to_a_follower() {
    let mut node = Node::new(Retention::default());
    node.announce("a", false);
    let grep = |pattern| Query { follow: true, ..query(pattern) };
    let patterns = [r"call50\(", "no answer", r"call(1|99)\(", "served"];
    let followers = patterns.map(|pattern| node.search(grep(pattern)).follower);
    node.write_records("a", [trace(), trace(), trace(), trace()].concat());
    let lines = |matches: Vec<Match>| {
        let all = matches.into_iter().flat_map(|one| one.context.into_iter().chain([one.line]));
        BTreeMap::from_iter(all.map(|line| (line.position, line.level))).into_values().collect()
    };
    for (pattern, mut follower) in patterns.into_iter().zip(followers) {
        let expected =
            if pattern == "served" { vec![None; 4] } else { vec![Some(Level::Warn); 400] };
        let found: Vec<_> = lines(node.search(query(pattern)).found.into_matches());
        let mut replies = follower.read();
        while follower.is_behind() {
            replies.extend(follower.read());
        }
        let followed = replies.into_iter().map(|reply| match reply {
            Reply::Match(one) | Reply::Context(one) => *one,
            other => panic!("{other:?}"),
        });
        assert_eq!([&found, &lines(followed.collect())], [&expected; 2], "{pattern}");
    }
}

#[test]
fn a_pattern_sees_a_line_of_json_also_as_it_is_shown() {
    let mut node = Node::new(Retention::default());
    node.announce("a", false);
    let line =
        |n| format!(r#"stdout F {{"level":"info","msg":"order placed","order":{n},"by":"a"}}"#);
    node.write_records("a", (6..9).map(line).chain(["stdout F order=7".to_owned()]));
    for is_archived in [false, true] {
        if is_archived {
            node.run("a", 0..0);
        }
        let count = |query| node.search(query).found.into_matches().len();
        let patterns =
            ["order=7", r#""order":7"#, r"placed  order=[67] by=a", "level=info", "order=9"];
        assert_eq!(patterns.map(|pattern| count(query(pattern))), [2, 1, 2, 3, 0]);
        assert_eq!(count(Query { ignore_case: true, ..query("ORDER=8") }), 1);
        assert_eq!(count(Query { exclude: "order=7".into(), ..query("") }), 2);
    }
}

#[test]
fn the_levels_that_an_earlier_release_has_stored_are_found_anew() {
    let mut node = Node::new(Retention::default());
    node.write_records("a", [trace(), trace()].concat());
    let records = fs::read(node.path("a")).expect("there");
    // The second block begins within the second trace.
    let first = records::parse(&records[..records.len() * 3 / 4], 0, false);
    let middle = first.end;
    let second = records::parse(&records[usize::try_from(middle).expect("small")..], middle, true);
    let mut blocks = [(0, first), (middle, second)].into_iter().map(|(start, mut block)| {
        block.heads.iter_mut().for_each(|head| head.level = Some(Level::Fatal));
        Ok((block.span(start), block))
    });
    let (dir, source) = (node.dir.path().join("logs"), Source::default());
    fs::create_dir(&dir).expect("made");
    let segment = Segment::write(&dir, (StreamId::new(&source, 0), &source), &mut blocks);
    assert_eq!(count_by_level(&node), [202, 202, 202], "levels of today's rules are believed");

    // Renames the header's field, which earlier releases did not write.
    let file = segment.expect("written").path(&dir);
    let mut bytes = fs::read(&file).expect("there");
    let field = memchr::memmem::find(&bytes, b"\"rules\"").expect("in the header");
    bytes[field + 1] = b'_';
    let length = u32::from_le_bytes(bytes[8..12].try_into().expect("four bytes")) as usize;
    let crc = crc32fast::hash(&bytes[16..16 + length]);
    bytes[12..16].copy_from_slice(&crc.to_le_bytes());
    fs::write(&file, bytes).expect("written");
    node.restart();
    assert_eq!(count_by_level(&node), [202, 200, 0]);
}

#[test]
fn the_newest_matches_come_with_context_and_all_are_counted() {
    let node = two_pods();
    let outcome = node.search(Query { limit: 3, histogram: Some(50), ..query("") });
    let counts = Vec::from_iter(outcome.histogram.expect("asked for").counts());
    let total = |which: usize| counts.iter().map(|bucket| bucket[which]).sum::<u64>();
    assert_eq!((total(0), total(1), counts.len()), (22_000, 220, 45));
    assert!(outcome.found.floor().is_some());
    let matches = outcome.found.into_matches();
    assert_eq!(numbers(matches.iter().map(|one| &one.line)), [21_997, 21_998, 21_999]);
    assert_eq!(node.search(Query { limit: 220, ..query("ERROR") }).found.floor(), None);

    let own = Vec::from_iter((9000..18_001).chain(19_000..22_000));
    let found = node.search(Query { pod: "b".into(), context: 2, ..query("") }).found;
    for (index, one) in found.into_matches().iter().enumerate() {
        let around = own.iter().take(index + 3).skip(index.saturating_sub(2)).copied();
        assert_eq!(numbers(&one.context), Vec::from_iter(around.filter(|n| *n != own[index])));
    }
}

#[test]
fn a_search_that_is_late_says_so_and_one_that_is_cancelled_stops() {
    let (node, search) = (two_pods(), Search::new(query("")).expect("sound"));
    let late = node.archive.search(&search, Duration::ZERO, &AtomicBool::new(false));
    assert!(late.problem.is_some_and(|text| text.contains("too long")));
    let left = node.archive.search(&search, Duration::from_secs(600), &AtomicBool::new(true));
    assert!(left.found.into_matches().is_empty());
}

#[test]
fn a_follower_gets_each_new_match_once_also_of_new_and_deleted_pods() {
    let mut node = Node::new(Retention::default());
    node.announce("a", false);
    node.write("a", 0..100);
    let mut follower = node.search(Query { follow: true, context: 1, ..query("ERROR") }).follower;
    let mut read = || {
        let mut lines = Vec::new();
        for reply in follower.read() {
            let (Reply::Match(one) | Reply::Context(one)) = reply else { panic!("{reply:?}") };
            lines.extend(one.context.into_iter().chain([one.line]));
        }
        assert!(!follower.is_behind());
        numbers(&lines)
    };
    node.write("a", 100..108);
    assert_eq!(read(), [106, 107]);
    node.run("b", 200..210);
    node.rotate("a");
    node.run("a", 108..150);
    assert_eq!(read(), [206, 207, 208, 108]);
    assert!(read().is_empty());
}

#[test]
fn context_is_bounded_for_a_match_and_for_all_streams_of_a_follower() {
    let mut node = Node::new(Retention::default());
    let wide = || Query { follow: true, context: 100, ..query("ERROR") };
    let mut follower = node.search(wide()).follower;
    for pod in ["a", "b", "c"] {
        node.announce(pod, false);
        // Each takes 96 kB as JSON.
        node.write_records(pod, vec![format!("stdout F {}", "\0".repeat(16_000)); 20]);
    }
    while follower.read().is_empty() && follower.is_behind() {}
    ["a", "b", "c"].into_iter().for_each(|pod| node.write(pod, 7..8));
    let mut json = Vec::new();
    follower.read().iter().for_each(|reply| reply.write(&mut json));
    assert!((500_000..1 << 20).contains(&json.len()), "{}", json.len());

    let Outcome { found, problem, .. } = node.search(wide());
    assert_eq!(Vec::from_iter(found.into_matches().iter().map(|it| it.context.len())), [10; 3]);
    assert!(problem.is_some_and(|text| text.contains("context")));
    let weight = |pattern| Search::new(query(pattern)).expect("sound").weight();
    assert_eq!(["", r"\w+=\d+", r"\w{30}"].map(weight), [1, 1, 8]);
}

#[test]
fn pages_shrink_to_the_budget_and_give_each_line_once_even_of_one_instant() {
    let mut node = Node::new(Retention::default());
    for number in 0..1000 {
        node.now -= SECOND / 1000;
        node.write("a", number..number + 1);
    }
    node.announce("a", true);
    let (mut before, mut pages) = (None, vec![]);
    while pages.is_empty() || before.is_some() {
        let mut found = node.search(Query { before, ..query("") }).found;
        let budget = if pages.is_empty() { 200_000 } else { 60_000 };
        assert!(found.fit_into(&mut |bytes| bytes <= budget));
        before = found.floor().and_then(|_| found.oldest());
        pages.push(numbers(found.into_matches().iter().map(|one| &one.line)));
    }
    assert!(pages[0].len() > 2 * pages[1].len());
    assert!(pages.into_iter().rev().flatten().eq(0..1000));
}
