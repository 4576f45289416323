//! `orchestrator snapshot verify`: a restore into a temporary folder, and a check of all that a
//! restore of another moment would read.

use std::io::Write as _;
use std::path::PathBuf;

use anyhow::Context as _;

use crate::Verify;
use crate::changes::{self, Wanted};
use crate::source::{Folder, Source};
use crate::stage::{Destination, Machines};
use flags::snapshots::Settings;
use host::swap::Staging;
use store::backup::Verified;

pub(crate) async fn run(args: &Verify) -> anyhow::Result<()> {
    // Not /tmp, which may be memory.
    let disk = std::env::var_os("TMPDIR").map_or_else(|| "/var/tmp".into(), PathBuf::from);
    let trial = tempfile::Builder::new().prefix("orchestrator-verify-").tempdir_in(&disk);
    let trial = trial.with_context(|| format!("cannot write to {}", disk.display()))?;
    let (places, data_dir) = (&args.places, &args.data.data_dir);
    let wanted = Wanted { timeline: args.timeline.clone(), ..Wanted::default() };
    let mut source = match &args.snapshot {
        Some(given) => {
            let found = Source::find(given, wanted, places, data_dir, trial.path()).await;
            found.with_context(|| format!("cannot restore {}", given.display()))?
        }
        None => {
            let folder = Folder::read(places.location(data_dir)?, trial.path()).await?;
            Source::in_folder(folder, wanted).await?
        }
    };
    if source.changes.is_some() {
        let verified =
            changes::verify(&source.folder.location, args.timeline.as_deref(), trial.path());
        let Verified { timeline, snapshots, gaps, newest, .. } = verified.await?;
        let counts = format!("snapshots: {snapshots}, gaps: {gaps}");
        print("ok", "changes", &format!("timeline {timeline} up to {} ({counts})", newest.time))?;
    }
    let destination = Destination {
        dir: trial.path(),
        settings: &Settings { private_registry: None, config: Default::default() },
        volumes: source.volume_place(places, data_dir)?,
        allow_unreadable_secrets: false,
        machines: Machines::MayReturn,
    };
    let staging = Staging::new(trial.path())?;
    let staged = Box::pin(destination.stage(&mut source, &staging)).await;
    let staged = staged.context("a trial restore has failed")?;
    print("ok", "snapshot", &source.snapshot.location)?;
    print("ok", "restore", &staged.moment)?;
    for (has_backup, text) in Box::pin(staged.volumes.verify()).await? {
        print(if has_backup { "ok" } else { "warning" }, "volume", &text)?;
    }
    Ok(())
}

fn print(verdict: &str, subject: &str, text: &str) -> anyhow::Result<()> {
    let text = base::text::printable_lines(text);
    Ok(writeln!(std::io::stdout(), "{verdict:<9}{subject:<10}{text}")?)
}
