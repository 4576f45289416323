//! Backups: writing one from a stopped data directory, and what is in one.

use std::{
    fs::File,
    io::{BufWriter, Write as _},
    path::PathBuf,
};

use base::file::Replacement;
use base::size;
use clap::Args;
use store_engine::command::Revision;
use store_etcd_files::{self as image, Stop};

use super::{
    Context, DataDir, Failure,
    print::{self, Field},
    restore,
};

/// `store export`
#[derive(Debug, Args)]
pub(super) struct Export {
    /// The backup to be written
    file: PathBuf,
    #[command(flatten)]
    dir: DataDir,
    /// The oldest etcd that is to read it
    #[arg(long, default_value = "3.7", value_name = "X.Y", value_parser = ["3.5", "3.6", "3.7"])]
    etcd_version: String,
}

impl Export {
    pub(super) fn run(self, context: &Context) -> Result<(), Failure> {
        if self.file.exists() {
            return Err(Failure::new(format!("{} exists already", self.file.display())));
        }
        let stopped = self.dir.open(context)?;
        Context::report("counting what the backup will hold");
        let snapshot = stopped.consistent_snapshot();
        let version = format!("{}.0", self.etcd_version);
        // Of several members, the one that has most has all that was acknowledged.
        Context::report(&format!("the last log entry in it is {}", snapshot.applied.unwrap_or(0)));
        let export = image::Export::measure_for(snapshot, &version)?;
        self.write(&export)?;
        Context::report(&format!(
            "exported revision {} into {} ({})",
            export.revision(),
            self.file.display(),
            size::decimal_rounded(export.bytes())
        ));
        Ok(())
    }

    /// For the owner's eyes only: what is stored may be secret.
    fn write(&self, export: &image::Export) -> Result<(), Failure> {
        let part = Replacement::via(self.file.with_extension("part"), &self.file, 0o600)?;
        let file = part.file().try_clone()?;
        let mut told =
            ProgressWriter { out: BufWriter::new(file), written: 0, all: export.bytes() };
        let digest = export.write(&mut told)?;
        let mut out = told.out;
        out.write_all(&digest)?;
        out.flush()?;
        Ok(part.commit()?)
    }
}

/// A writer that reports its progress periodically.
struct ProgressWriter {
    out: BufWriter<File>,
    written: u64,
    all: u64,
}

const PROGRESS_EVERY: u64 = 256 << 20;

impl image::Sink for ProgressWriter {
    fn write(&mut self, bytes: &[u8]) -> Result<(), Stop> {
        self.out.write_all(bytes)?;
        let before = self.written / PROGRESS_EVERY;
        self.written += bytes.len() as u64;
        if self.written / PROGRESS_EVERY > before {
            let written = size::decimal_rounded(self.written);
            let all = size::decimal_rounded(self.all);
            Context::report(&format!("{written} of {all} written"));
        }
        Ok(())
    }
}

/// `store snapshot status`
#[derive(Debug, Args)]
pub(super) struct Status {
    /// The backup, or a database file of etcd's
    file: Option<PathBuf>,
}

impl Status {
    pub(super) fn run(self, context: &Context) -> Result<(), Failure> {
        let Some(file) = &self.file else {
            return Err(Failure::arguments("snapshot status requires exactly one argument"));
        };
        let status = image::status(&restore::open(file)?)?;
        let field = |json, field, column, value| Field { json, field, column, value, shown: None };
        print::result(
            context.format,
            &[
                Field {
                    shown: Some(format!("{:x}", status.hash)),
                    ..field("hash", "Hash", "hash", status.hash.into())
                },
                field("revision", "Revision", "revision", status.revision.into()),
                field("totalKey", "Keys", "total keys", status.total_keys.into()),
                Field {
                    shown: Some(size::decimal_rounded(status.total_bytes)),
                    ..field("totalSize", "Size", "total size", status.total_bytes.into())
                },
                field("version", "Version", "version", status.version.into()),
            ],
        )
    }
}

/// `store hashkv`
#[derive(Debug, Args)]
pub(super) struct HashKv {
    /// A backup, a database file of etcd's, or a stopped data directory of ours
    path: PathBuf,
    /// The log of the data directory, if that is elsewhere
    #[arg(long, value_name = "DIR")]
    wal_dir: Option<PathBuf>,
    /// Maximum revision to hash (default: latest revision)
    #[arg(long, default_value_t = 0, value_name = "N")]
    rev: i64,
}

impl HashKv {
    pub(super) fn run(self, context: &Context) -> Result<(), Failure> {
        let (hash, revision, compacted) = if super::stopped::is_directory(&self.path) {
            let dir = DataDir { data_dir: self.path, wal_dir: self.wal_dir };
            let stopped = dir.open(context)?;
            let digest = stopped.reader.view().hash_kv(Revision(self.rev))?;
            (digest.hash, digest.revision.0, digest.compacted.0)
        } else {
            let found = image::hash_kv(&restore::open(&self.path)?, self.rev)?;
            (found.hash, found.revision, found.compacted)
        };
        let field = |json, field, column, value| Field { json, field, column, value, shown: None };
        print::result(
            context.format,
            &[
                field("hash", "Hash", "hash", hash.into()),
                field("hashRevision", "Hash revision", "hash revision", revision.into()),
                field("compactRevision", "Compact revision", "compact revision", compacted.into()),
            ],
        )
    }
}
