//! The process's log: the macros that write to it, and where it goes (a bounded file beside the
//! data, or standard error).
//!
//! The macros are `tracing`'s with one difference: the target starts with `orchestrator::`. So
//! `--log-level orchestrator::proxy=debug` selects the crate `proxy`, and `orchestrator=debug` all
//! crates of the orchestrator and none of its dependencies.

mod bounded_file;
mod writer;

use std::io::{self, IsTerminal as _, Write as _};
use std::path::Path;
use std::sync::{Arc, OnceLock};

use anyhow::Context as _;
use base::repeats::Folded;
use parking_lot::Mutex;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::fmt::format::{DefaultFields, Format, FormatFields, Writer};
use tracing_subscriber::layer::{self, Layer, SubscriberExt as _};

pub use self::bounded_file::BoundedFile;
#[doc(hidden)]
pub use tracing;

/// `tracing::error!` with the target `orchestrator::CRATE::MODULE`.
#[macro_export]
macro_rules! error {
    ($($event:tt)+) => {
        $crate::tracing::error!(target: concat!("orchestrator::", module_path!()), $($event)+)
    };
}

/// `tracing::warn!` with the target `orchestrator::CRATE::MODULE`.
#[macro_export]
macro_rules! warn {
    ($($event:tt)+) => {
        $crate::tracing::warn!(target: concat!("orchestrator::", module_path!()), $($event)+)
    };
}

/// `tracing::info!` with the target `orchestrator::CRATE::MODULE`.
#[macro_export]
macro_rules! info {
    ($($event:tt)+) => {
        $crate::tracing::info!(target: concat!("orchestrator::", module_path!()), $($event)+)
    };
}

/// `tracing::debug!` with the target `orchestrator::CRATE::MODULE`.
#[macro_export]
macro_rules! debug {
    ($($event:tt)+) => {
        $crate::tracing::debug!(target: concat!("orchestrator::", module_path!()), $($event)+)
    };
}

/// The former and the present target of modules and crates that have moved, with all below them.
const MOVED_TARGETS: &[(&str, &str)] = &[
    ("orchestrator::apiclient", "orchestrator::user_client"),
    ("orchestrator::apiserver::flow_control", "orchestrator::apiserver::limits::flow_control"),
    ("orchestrator::client", "orchestrator::controller_runtime"),
    ("orchestrator::client::backend::stored", "orchestrator::master_runtime::backend::ranges"),
    ("orchestrator::client::election", "orchestrator::master_runtime::election"),
    ("orchestrator::etcd", "orchestrator::store_client"),
    ("orchestrator::federation::controller", "orchestrator::federation::reconcile"),
    ("orchestrator::federation::reflector", "orchestrator::federation::list_watch"),
    ("orchestrator::rest", "orchestrator::component_client"),
    ("orchestrator::kubelet::images", "orchestrator::images"),
    ("orchestrator::kubelet::network", "orchestrator::pod_network"),
    ("orchestrator::kubelet::source", "orchestrator::controller_runtime::node_pods"),
    ("orchestrator::kubelet::worker::telling", "orchestrator::kubelet::worker::status"),
    ("orchestrator::up::exposure", "orchestrator::up::master::exposure"),
    ("orchestrator::up::host_watch", "orchestrator::host::watch"),
    ("orchestrator::up::master::exposure", "orchestrator::up::master::definitions"),
    ("orchestrator::up::master::volume_snapshots", "orchestrator::up::master::definitions"),
    ("orchestrator::up::members", "orchestrator::admin::members"),
    ("orchestrator::up::members::keeper", "orchestrator::admin::members::monitor"),
    ("orchestrator::up::network::masters", "orchestrator::admin::members::firewall"),
    ("orchestrator::up::network::transport", "orchestrator::flags::transport"),
    ("orchestrator::up::notify", "orchestrator::host::notify"),
    ("orchestrator::up::process", "orchestrator::up::master"),
    ("orchestrator::up::reserve", "orchestrator::up::master::reserve"),
    ("orchestrator::up::secrets_encrypt", "orchestrator::admin::datastore::secrets_encrypt"),
    ("orchestrator::up::settings", "orchestrator::up::master::settings"),
    ("orchestrator::up::shared_keys", "orchestrator::admin::datastore::shared_keys"),
    ("orchestrator::up::signals", "orchestrator::host::signals"),
    ("orchestrator::up::snapshot::scheduled", "orchestrator::admin::backup::service::scheduled"),
    ("orchestrator::up::status::probes", "orchestrator::host::data_dir"),
    ("orchestrator::up::vip", "orchestrator::up::master::vip"),
    ("orchestrator::kubelet::worker::config", "orchestrator::kubelet::worker::volume_manager"),
    ("orchestrator::kubelet::worker::image", "orchestrator::kubelet::worker::pull_secrets"),
    ("orchestrator::kubelet::worker::sandbox", "orchestrator::kubelet::worker::record"),
    ("orchestrator::kubelet::worker::status", "orchestrator::kubelet::worker::hooks"),
    ("orchestrator::kubelet::devices", "orchestrator::pod_devices"),
    ("orchestrator::kubelet::grpc", "orchestrator::node_host::grpc"),
    ("orchestrator::kubelet::host", "orchestrator::container_runtime::preflight"),
    ("orchestrator::kubelet::host::nested", "orchestrator::container_runtime::nested"),
    ("orchestrator::kubelet::host::shims", "orchestrator::node_host::shims"),
    ("orchestrator::kubelet::local_path::bin", "orchestrator::pod_volumes::local_path::trash"),
    ("orchestrator::kubelet::local_path::orders", "orchestrator::kubelet::local_volumes"),
    ("orchestrator::kubelet::runtime", "orchestrator::container_runtime"),
    ("orchestrator::kubelet::runtime::cri::pod", "orchestrator::container_runtime::cri::launcher"),
    ("orchestrator::kubelet::usage", "orchestrator::pod_stats::usage"),
    ("orchestrator::kubelet::volume_copy", "orchestrator::pod_volumes::copies"),
    ("orchestrator::kubelet::volumes::ownership", "orchestrator::pod_volumes::ownership"),
    ("orchestrator::kubelet::volumes::stage", "orchestrator::pod_volumes::stage"),
    ("orchestrator::acme", "orchestrator::ingress::acme"),
    ("orchestrator::backup", "orchestrator::backup_state"),
    ("orchestrator::backup::encryption", "orchestrator::store_client::encryption"),
    ("orchestrator::cluster_store", "orchestrator::admin::datastore"),
    ("orchestrator::gateway", "orchestrator::ingress::gateway"),
    ("orchestrator::image_registry", "orchestrator::pushed_images"),
    ("orchestrator::ingress", "orchestrator::reverse_proxy"),
    ("orchestrator::ingress::access_log", "orchestrator::reverse_proxy::traffic::access_log"),
    ("orchestrator::ingress::attempts", "orchestrator::reverse_proxy::forward::attempts"),
    ("orchestrator::ingress::record", "orchestrator::reverse_proxy::exchange::record"),
    ("orchestrator::log_archive", "orchestrator::pod_logs::archive"),
    ("orchestrator::log_sink", "orchestrator::pod_logs::sink"),
    ("orchestrator::members", "orchestrator::admin::members"),
    ("orchestrator::restic", "orchestrator::volume_copies::restic"),
    ("orchestrator::snapshot", "orchestrator::admin::backup"),
    ("orchestrator::snapshot::continuous", "orchestrator::admin::backup::service::continuous"),
    ("orchestrator::snapshot::keys", "orchestrator::admin::backup::service::keys"),
    ("orchestrator::snapshot::scheduled", "orchestrator::admin::backup::service::scheduled"),
    ("orchestrator::snapshot::volumes::background", "orchestrator::admin::backup::service"),
    ("orchestrator::tunnel", "orchestrator::component_client::tunnel"),
    ("orchestrator::volume_backup", "orchestrator::volume_copies::backup"),
    ("orchestrator::volume_backup::run", "orchestrator::volume_copies::backup::save"),
    ("orchestrator::volume_mover", "orchestrator::volume_copies::mover"),
    ("orchestrator::volume_snapshots", "orchestrator::volume_copies::snapshots"),
];

/// The log starts anew at this size; the one before is kept as `….1`.
const FILE_BYTES_MAX: u64 = 16 << 20;

static FILE: OnceLock<Arc<writer::LogWriter>> = OnceLock::new();

/// Writes the counts of repeats, and waits briefly for the file. A program calls it before it exits.
pub fn flush() {
    base::repeats::flush();
    if let Some(mut file) = FILE.get().map(|file| &**file) {
        let _ = file.flush();
    }
}

/// Logs to a file, so that the terminal stays with the person who reads it.
pub fn to_file(path: &Path, level: &str) -> anyhow::Result<()> {
    let file = BoundedFile::open(path, FILE_BYTES_MAX)
        .with_context(|| format!("cannot open log {}", path.display()))?;
    let file = Arc::new(writer::LogWriter::start(file).context("cannot start the log's thread")?);
    FILE.get_or_init(|| Arc::clone(&file));
    let subscriber = tracing_subscriber::fmt()
        .fmt_fields(PrintableFields)
        .with_env_filter(filter(level)?)
        .with_ansi(false)
        .event_format(folded(Arc::clone(&file)))
        .with_writer(file)
        .finish()
        .with(RememberWarning);
    tracing::subscriber::set_global_default(subscriber).context("a log is set up already")
}

/// Logs to standard error.
pub fn to_stderr(level: &str) -> anyhow::Result<()> {
    let subscriber = tracing_subscriber::fmt()
        .fmt_fields(PrintableFields)
        .with_env_filter(filter(level)?)
        .with_ansi(io::stderr().is_terminal())
        .event_format(folded(io::stderr))
        .with_writer(io::stderr)
        .finish();
    tracing::subscriber::set_global_default(subscriber).context("a log is set up already")
}

/// The usual format, in which repeats of a warning become one line that ends in `repeated=COUNT`.
fn folded(log: impl for<'a> MakeWriter<'a> + Send + Sync + 'static) -> Folded<Format> {
    Folded::new(Format::default(), move |line, count| {
        let _ = log.make_writer().write_all(format!("{line} repeated={count}\n").as_bytes());
    })
}

static LAST_WARNING: Mutex<Option<String>> = Mutex::new(None);

/// The orchestrator's last warning or error in the log file since the previous call.
pub fn take_last_warning() -> Option<String> {
    LAST_WARNING.lock().take()
}

struct RememberWarning;

impl<S: Subscriber> Layer<S> for RememberWarning {
    fn on_event(&self, event: &Event<'_>, _: layer::Context<'_, S>) {
        let mut text = String::new();
        if matches!(*event.metadata().level(), Level::WARN | Level::ERROR)
            && event.metadata().target().starts_with("orchestrator::")
            && PrintableFields.format_fields(Writer::new(&mut text), event).is_ok()
        {
            *LAST_WARNING.lock() = Some(text);
        }
    }
}

/// Escapes the message and the fields, which may quote a user or a pod. So no event commands a
/// terminal, or forges a further line.
struct PrintableFields;

impl<'a> FormatFields<'a> for PrintableFields {
    fn format_fields<R: RecordFields>(&self, mut to: Writer<'a>, fields: R) -> std::fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        to.write_str(&base::text::printable(&text))
    }
}

/// Checks `--log-level` without starting a log.
pub fn filter(level: &str) -> anyhow::Result<EnvFilter> {
    let known = |word: &str| {
        ["error", "warn", "info", "debug", "trace", "off"]
            .contains(&word.to_ascii_lowercase().as_str())
    };
    // A bare unknown word would be taken for the name of a module, and silence everything else.
    for part in level.split(',') {
        let word = part.rsplit('=').next().unwrap_or(part).trim();
        anyhow::ensure!(
            known(word),
            "--log-level {level:?}: {word:?} is none of error, warn, info, debug, trace, off"
        );
    }
    // Unless it is asked for: consensus logs each of its steps, and warns of every heartbeat that
    // a stopped master misses. The store itself reports a member that it cannot reach.
    let level = &with_moved_targets(level, MOVED_TARGETS);
    let quieted = format!("openraft=error,{level}");
    let level = if level.contains("openraft") { level } else { &quieted };
    EnvFilter::try_new(level).with_context(|| format!("--log-level {level:?}"))
}

/// Adds, for each directive that selected a module at its former path, one for its present path.
fn with_moved_targets(level: &str, moves: &[(&str, &str)]) -> String {
    let mut given = Vec::from_iter(level.split(',').filter_map(|text| text.trim().split_once('=')));
    // Of two directives that select the same module, the more specific must come later to win.
    given.sort_by_key(|(target, _)| target.len());
    let mut directives = Vec::new();
    for (target, verbosity) in given {
        for (former, present) in moves {
            if former.starts_with(target) && !present.starts_with(target) {
                directives.push(format!("{present}={verbosity}"));
            } else if let Some(below) = target.strip_prefix(former)
                && below.starts_with("::")
            {
                directives.push(format!("{present}{below}={verbosity}"));
            }
        }
    }
    // Last, so that a directive for the present path wins.
    directives.push(level.to_owned());
    directives.join(",")
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_crate_is_selected_by_its_path_below_orchestrator() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("log");
        to_file(&path, "warn,orchestrator::logging=debug").expect("the log is set up");
        warn!(pod = %"\x1b[2J\r", "one\ntwo");
        debug!(answer = 42, "selected");
        tracing::debug!(target: "orchestrator::proxy", "not selected");
        flush();
        let log = fs::read_to_string(&path).expect("there");
        assert!(log.contains(r"one\ntwo pod=\u{1b}[2J\r"), "controls stay text: {log}");
        assert!(log.ends_with("DEBUG orchestrator::logging::tests: selected answer=42\n"), "{log}");

        tracing::warn!(target: "hyper", "of a dependency");
        assert_eq!(take_last_warning().as_deref(), Some(r"one\ntwo pod=\u{1b}[2J\r"));
        assert_eq!(take_last_warning(), None);
        repeats_are_counted(&path);
    }

    /// A step, because a process has only one log.
    fn repeats_are_counted(path: &Path) {
        for (attempt, pod) in ["a", "b", "a", "a"].into_iter().enumerate() {
            warn!(%pod, attempt, "stuck");
            assert!(take_last_warning().is_some());
        }
        flush();
        let log = fs::read_to_string(path).expect("there");
        let lines = Vec::from_iter(log.lines().filter_map(|line| line.split("stuck ").nth(1)));
        assert_eq!(lines, ["pod=a attempt=0", "pod=b attempt=1", "pod=a attempt=3 repeated=2"]);
    }

    #[test]
    fn a_module_that_has_moved_is_selected_by_its_former_path() {
        for (level, added) in [
            ("info,top::old=debug", "top::new=debug,"),
            ("top::old::module::inner=debug", "top::new::inner=debug,"),
            ("top::old::module=off,top::old=debug", "top::new=debug,top::new=off,"),
            ("top::old::modules=debug", ""),
            ("top=debug", ""),
        ] {
            let moves = [("top::old::module", "top::new")];
            assert_eq!(with_moved_targets(level, &moves), format!("{added}{level}"));
        }
    }

    #[test]
    fn unknown_levels_are_refused() {
        for good in ["info", "warn,orchestrator::proxy=debug", "TRACE"] {
            filter(good).expect(good);
        }
        for bad in ["loud", "info,orchestrator", "orchestrator=loud", ""] {
            filter(bad).expect_err(bad);
        }
    }
}
