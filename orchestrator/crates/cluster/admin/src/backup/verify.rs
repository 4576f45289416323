//! `orchestrator snapshot verify`: a restore into a temporary folder, and a check of all that a
//! restore of another moment would read. It fails unless the workloads would come back. Damage that
//! only spoils earlier moments is a warning.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use tokio::time::timeout;

use backup_state::settings::Values;
use flags::snapshots::{Settings, SnapshotFlags};
use host::swap::Staging;
use registry::Registry;
use store::backup::{Error, Verified};
use volume_copies::backup::{Facts, KnownPlace, Place};

use crate::backup::changes::{self, Wanted};
use crate::backup::check::{self, Suspects};
use crate::backup::master::Master;
use crate::backup::restored_volumes::Verdict;
use crate::backup::source::Source;
use crate::backup::stage::{Destination, Machines};
use crate::backup::timelines::Timelines;
use crate::backup::{Verify, print};

/// The most trial restores. One is repeated if the cluster has pruned what it was reading.
const ATTEMPTS_MAX: usize = 3;
/// The wait for the running cluster. A backup is also verified when that has lost its quorum.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) async fn run(args: &Verify) -> anyhow::Result<()> {
    let data_dir = args.target.given_data_dir();
    let flags = SnapshotFlags::of_command(&args.places, data_dir)?;
    let given = match &args.snapshot {
        Some(given) => given.clone(),
        None => flags.places.url(data_dir)?.into(),
    };

    // On a master, its own cluster is meant, whichever others have written to the place.
    let known =
        flags.places.location_at(&given).ok().and_then(|it| KnownPlace::at(data_dir, &it.url("")));
    let is_default =
        args.snapshot.is_none() && !args.places.has_backup_url() && !args.places.has_s3();
    let is_own_newest = (is_default || known.is_some()) && args.timeline.is_none();
    let timeline = args.timeline.clone().or_else(|| Some(known?.timeline));
    let wanted = Wanted { timeline, ..Wanted::default() };

    // Read the cluster before the backup, which may then be newer, but must not be older.
    let running =
        match timeout(CLUSTER_TIMEOUT, Box::pin(running_cluster(args, is_own_newest))).await {
            Ok(Ok(running)) => running,
            _ => {
                line("warning", "cluster", "no answer, so the backup is not compared with it")?;
                Facts::default()
            }
        };

    let mut has_damage = false;
    let verified =
        Box::pin(try_restores(&given, &wanted, &flags, data_dir, &running, &mut has_damage)).await;
    if is_own_newest
        && (has_damage || verified.is_err())
        && let Ok(master) = Master::of_command(&args.target, &args.places)
    {
        check::record(&master, &args.target, Suspects::Everything).await?;
    }
    verified
}

/// Makes trial restores of `given`, until no prune has got in the way of one. It sets `has_damage`
/// if a file of the volumes or images is damaged.
async fn try_restores(
    given: &Path,
    wanted: &Wanted,
    flags: &SnapshotFlags,
    data_dir: &Path,
    running: &Facts,
    has_damage: &mut bool,
) -> anyhow::Result<()> {
    // Not /tmp, which may be memory.
    let disk = std::env::var_os("TMPDIR").map_or_else(|| "/var/tmp".into(), PathBuf::from);
    let mut attempts = 1..ATTEMPTS_MAX;
    loop {
        let trial = tempfile::Builder::new().prefix("orchestrator-verify-").tempdir_in(&disk);
        let trial = trial.with_context(|| format!("cannot write to {}", disk.display()))?;
        let found = Source::find(given, wanted.clone(), flags, data_dir, trial.path()).await;
        let mut source = found.with_context(|| format!("cannot restore {}", given.display()))?;

        let verified = Box::pin(verify(&mut source, trial.path(), running, has_damage)).await;
        if verified.is_ok()
            || attempts.next().is_none()
            || !was_pruned(&source.volumes, &source.timelines.listed).await
        {
            return verified;
        }
        print("The cluster pruned old backups meanwhile, so the trial restore begins again.")?;
    }
}

/// The volumes and images that must come back. There are none unless `up` runs here, and the
/// cluster's own newest moment is verified.
async fn running_cluster(args: &Verify, is_own_newest: bool) -> anyhow::Result<Facts> {
    let is_running =
        || Master::of_command(&args.target, &args.places).is_ok_and(|it| it.is_up_running());
    if !is_own_newest || !is_running() {
        return Ok(Facts::default());
    }
    Facts::read(&Registry::new(args.target.connect().await?, registry::Config::default()), None)
        .await
}

async fn verify(
    source: &mut Source,
    trial: &Path,
    running: &Facts,
    has_damage: &mut bool,
) -> anyhow::Result<()> {
    if let Some(wanted) = &source.changes {
        let verified = changes::verify(&source.folder.place, wanted.timeline.as_deref(), trial);
        match verified.await {
            Ok(Verified { timeline, snapshots, gaps, newest, .. }) => {
                let timeline = source.catalog.as_ref().unwrap_or(&timeline);
                let counts = format!("snapshots: {snapshots}, gaps: {gaps}");
                let text = format!("timeline {timeline} up to {} ({counts})", newest.time);
                line("ok", "changes", &text)?;
            }
            // The trial restore shows whether the newest moment needs what is damaged.
            Err(error) if matches!(error.downcast_ref(), Some(Error::Damaged { .. })) => {
                line("warning", "changes", &format!("{error:#}"))?;
            }
            Err(error) => return Err(error),
        }
    }

    let destination = Destination {
        dir: trial,
        settings: &Settings { private_registry: None, config: Default::default() },
        backup_settings: Values::new(),
        allow_unreadable_secrets: false,
        machines: Machines::MayReturn,
    };
    let staging = Staging::new(trial)?;
    let staged = Box::pin(destination.stage(source, &staging)).await;
    let staged = staged.context("a trial restore has failed")?;
    line("ok", "snapshot", &source.snapshot.location)?;
    line("ok", "restore", &staged.moment)?;

    let mut failures = Vec::new();
    let unknown = staged.volumes.unknown(running).join(", ");
    if !unknown.is_empty() {
        failures.push(format!(
            "its objects are older than {unknown}; `{}` saves everything",
            advice::command!("snapshot save")
        ));
    }
    // A copy may have missed a newest version. The running cluster's own place must have them all.
    for text in &staged.passed_over {
        if running.volumes.is_empty() {
            line("warning", "volume", text)?;
        } else {
            failures.push(text.clone());
        }
    }
    for (subject, verdict) in Box::pin(staged.volumes.verify()).await? {
        match verdict {
            Verdict::Ok(text) => line("ok", subject, &text)?,
            Verdict::Warning(text) => line("warning", subject, &text)?,
            Verdict::Damaged(text) => {
                *has_damage = true;
                line("warning", subject, &text)?;
            }
            Verdict::Failed(text) => failures.push(text),
        }
    }
    ensure!(failures.is_empty(), "the backup is not whole:\n{}", failures.join("\n"));
    Ok(())
}

/// Whether some of what was `listed` in the place has expired since.
async fn was_pruned(place: &Place, listed: &BTreeSet<String>) -> bool {
    Timelines::read(place).await.is_ok_and(|now| !now.listed.is_superset(listed))
}

fn line(verdict: &str, subject: &str, text: &str) -> anyhow::Result<()> {
    print(&format!("{verdict:<9}{subject:<10}{text}"))
}
