//! Logging: level, format and outputs.
//!
//! A line is written whole to every output, on the thread that logs it. A full pipe or a slow disk
//! therefore slows the store, as in etcd. A line that cannot be written is dropped: the data matter
//! more than the log. Repeated warnings are counted instead: [`base::repeats`].
//!
//! Lines contain sizes, counts, user names and addresses, but never keys, values, passwords or
//! tokens.

mod file;
mod zap;

use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;

use base::repeats::Folded;
use parking_lot::Mutex;
use store_config::{LogConfig, LogOutput};
use tracing_subscriber::fmt::MakeWriter;

use file::LogFile;
use zap::Zap;

pub use store_engine::logging::in_full;

/// Why lines cannot go where they should.
#[derive(Debug, thiserror::Error)]
#[error("--log-outputs: {path}", path = .path.display())]
pub struct LogError {
    path: PathBuf,
    #[source]
    source: io::Error,
}

/// Sends log lines where the configuration wants them, for the rest of the process's life.
pub fn install(config: &LogConfig) -> Result<(), LogError> {
    // openraft is verbose at info; etcd's operators do not expect that.
    let level = config.level;
    let filter = tracing_subscriber::EnvFilter::builder().parse_lossy(format!(
        "{level},{},h2=error,hyper=error,loona_hpack=error",
        store_raft::LOG_FILTER
    ));
    let format = if config.json { Zap::Json } else { Zap::Console };
    let outputs = Outputs::open(config)?;
    let for_counts = outputs.clone();
    let format = Folded::new(format, move |line, count| {
        let _ = (&for_counts).write_all(format.with_count(line, count).as_bytes());
    });
    let installed = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .event_format(format)
        .with_writer(outputs)
        .try_init();
    if installed.is_err() {
        tracing::warn!("log lines already have a destination; the configured one is not used");
    }
    Ok(())
}

/// All log outputs.
#[derive(Clone)]
struct Outputs(Arc<[Output]>);

enum Output {
    Stderr,
    Stdout,
    File(Mutex<LogFile>),
}

impl Outputs {
    fn open(config: &LogConfig) -> Result<Self, LogError> {
        let sinks = config.outputs.iter().map(|output| match output {
            LogOutput::Stderr => Ok(Output::Stderr),
            LogOutput::Stdout => Ok(Output::Stdout),
            LogOutput::File(path) => LogFile::open(path.clone(), config.rotation)
                .map(|file| Output::File(Mutex::new(file)))
                .map_err(|source| LogError { path: path.clone(), source }),
        });
        Ok(Self(sinks.collect::<Result<_, _>>()?))
    }
}

impl<'a> MakeWriter<'a> for Outputs {
    type Writer = &'a Self;

    fn make_writer(&'a self) -> &'a Self {
        self
    }
}

impl Write for &Outputs {
    /// Takes one whole line, which is how tracing calls it.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        for output in &*self.0 {
            // A failing output must not keep the line from the others.
            let _ = match output {
                Output::Stderr => io::stderr().write_all(line),
                Output::Stdout => io::stdout().write_all(line),
                Output::File(file) => file.lock().write_line(line),
            };
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use store_config::Config;

    #[test]
    fn a_line_goes_to_every_file_in_the_chosen_format() {
        let dir = tempfile::tempdir().expect("a temporary folder can be made");
        let (one, two) = (dir.path().join("one"), dir.path().join("two"));
        let mut config = Config::new("x", PathBuf::new()).log;
        config.outputs = vec![LogOutput::File(one.clone()), LogOutput::File(two.clone())];
        for (format, parts) in [
            (
                Zap::Json,
                [r#"{"level":"warn","ts":""#, r#","msg":"slow \"one\"","took":"1s","n":3}"#],
            ),
            (Zap::Console, ["\twarn\t", "\tslow \"one\"\t{\"took\": \"1s\", \"n\": 3}"]),
        ] {
            let sinks = Outputs::open(&config).expect("the folder is there");
            let subscriber =
                tracing_subscriber::fmt().event_format(format).with_writer(sinks).finish();
            tracing::subscriber::with_default(subscriber, || {
                tracing::warn!(took = "1s", n = 3, "slow \"one\"");
            });
            let line = std::fs::read_to_string(&one).expect("written");
            let last = line.lines().last().expect("a line");
            assert!(parts.iter().all(|part| last.contains(part)), "{last}");
            assert_eq!(line, std::fs::read_to_string(&two).expect("written"));
        }
        config.outputs = vec![LogOutput::File(dir.path().join("no/such/folder/x"))];
        let Err(error) = Outputs::open(&config) else { panic!("there is no such folder") };
        assert!(error.to_string().contains("no/such/folder"), "{error}");
    }
}
