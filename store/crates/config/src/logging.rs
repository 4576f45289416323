//! Logging options: level, format, outputs, and the thresholds for slow requests.

use std::path::PathBuf;
use std::time::Duration;

use super::flags::RawOptions;
use super::{ConfigError, invalid};

/// Log lines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogConfig {
    /// The minimum level.
    pub level: tracing::Level,
    /// JSON lines in the shape of etcd's, or plain text.
    pub json: bool,
    /// Where they go: each line to all of them.
    pub outputs: Vec<LogOutput>,
    /// How the one file among them is kept small.
    pub rotation: Option<Rotation>,
}

/// Where log lines go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogOutput {
    /// Standard error.
    Stderr,
    /// Standard output.
    Stdout,
    /// A file, appended to.
    File(PathBuf),
}

/// When a log file is put aside, and what becomes of those that were.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Deserialize)]
#[serde(default)]
pub struct Rotation {
    /// Megabytes a file may have.
    #[serde(rename = "maxsize")]
    pub megabytes: u64,
    /// Days that old files are kept; 0: forever.
    #[serde(rename = "maxage")]
    pub days: u64,
    /// How many old files are kept; 0: all.
    #[serde(rename = "maxbackups")]
    pub files: usize,
    /// Name old files by local time; they are named by UTC all the same.
    #[serde(rename = "localtime")]
    pub local_time: bool,
    /// Compress old files.
    pub compress: bool,
}

impl Default for Rotation {
    fn default() -> Self {
        Self { megabytes: 100, days: 0, files: 0, local_time: false, compress: false }
    }
}

/// The thresholds for logging slow requests and applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlowConfig {
    /// A request that takes longer is logged.
    pub request: Duration,
    /// An apply that takes longer is logged.
    pub apply: Duration,
}

pub(crate) fn slow(options: &RawOptions) -> SlowConfig {
    const REQUEST_DEFAULT: Duration = Duration::from_millis(300);
    let request = options.time("warning-unary-request-duration");
    SlowConfig {
        request: if request.is_zero() { REQUEST_DEFAULT } else { request },
        apply: options.time("warning-apply-duration"),
    }
}

pub(crate) fn log(options: &RawOptions) -> LogConfig {
    match options.text("logger") {
        "zap" | "capnslog" => {}
        other => options.refuse(invalid(format!("unknown logger option {other:?}"))),
    }
    // In any case of letters, as etcd reads it.
    let level = match options.text("log-level").to_ascii_lowercase().as_str() {
        _ if options.switch("debug") => tracing::Level::DEBUG,
        "debug" => tracing::Level::DEBUG,
        "info" => tracing::Level::INFO,
        "warn" => tracing::Level::WARN,
        // Nothing is logged above error: what is worse stops the process with its reason.
        "error" | "dpanic" | "panic" | "fatal" => tracing::Level::ERROR,
        _ => {
            let level = options.text("log-level");
            options.refuse(invalid(format!("unrecognized level: {level:?}")));
            tracing::Level::INFO
        }
    };
    let json = match options.text("log-format") {
        "json" => true,
        "console" => false,
        other => {
            options.refuse(invalid(format!(
                "unknown log format: {other}, supported values json, console"
            )));
            true
        }
    };
    let outputs = outputs(options);
    let rotation = match options.switch("enable-log-rotation") {
        true => options.or_refuse(rotation(options, &outputs)),
        false => None,
    };
    LogConfig { level, json, outputs, rotation }
}

const JOURNAL: &str = "systemd/journal";
const ROTATION: &str = "log-rotation-config-json";

fn outputs(options: &RawOptions) -> Vec<LogOutput> {
    let names = options.list("log-outputs");
    if names.len() > 1 && names.iter().any(|name| name == "default") {
        options.refuse(invalid("multi logoutput for \"default\" is not supported yet"));
    }
    if names.len() > 1 && names.iter().any(|name| name == JOURNAL) {
        options.refuse(invalid(format!(
            "--log-outputs: {JOURNAL} cannot be combined with other outputs"
        )));
    }
    let mut outputs = Vec::new();
    for name in names {
        let output = match name.as_str() {
            "default" | "stderr" | JOURNAL => LogOutput::Stderr,
            "stdout" => LogOutput::Stdout,
            // `/dev/null` silences all other outputs too.
            "/dev/null" => return vec![LogOutput::File(PathBuf::from("/dev/null"))],
            file => LogOutput::File(PathBuf::from(file)),
        };
        if !outputs.contains(&output) {
            outputs.push(output);
        }
    }
    if outputs.is_empty() {
        outputs.push(LogOutput::Stderr);
    }
    outputs
}

fn rotation(options: &RawOptions, outputs: &[LogOutput]) -> Result<Rotation, ConfigError> {
    let files = outputs.iter().filter(|output| matches!(output, LogOutput::File(_))).count();
    if files != 1 {
        options.refuse(invalid(
            "--log-outputs requires a single file path when --log-rotation-config-json is defined",
        ));
    }
    let rotation: Rotation = serde_json::from_str(options.text(ROTATION))
        .map_err(|error| invalid(format!("improperly formatted log rotation config: {error}")))?;
    // The writer's own default stands in for zero, as in etcd.
    let megabytes = if rotation.megabytes == 0 { 100 } else { rotation.megabytes };
    Ok(Rotation { megabytes, ..rotation })
}

pub(crate) fn add_warnings(options: &RawOptions, warn: &mut impl FnMut(String)) {
    if options.text("logger") == "capnslog" {
        warn("--logger=capnslog changes nothing: --log-format=console gives plain text".to_owned());
    }
    if options.list("log-outputs").iter().any(|name| name == JOURNAL) {
        warn(format!("{JOURNAL}: lines go to standard error, which systemd brings to the journal"));
    }
    let rotation = options.switch("enable-log-rotation").then(|| options.text(ROTATION));
    if rotation.is_some_and(|json| json.replace(' ', "").contains("\"localtime\":true")) {
        warn(format!("--{ROTATION}: localtime changes nothing, old files are named by UTC"));
    }
}
