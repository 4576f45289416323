//! Finds in the catalog the version that a request means for each volume.

use std::collections::BTreeSet;
use std::time::Duration;

use jiff::Timestamp;

use api::Key;
use api::volume_requests::{Action, BACKUP_ENABLED, Backup, LAST_BACKUP, Request, Status, Volume};
use backup_state::catalog::{self, Entry, Files};

use crate::backup::Sources;
use crate::mover::Mover;
use crate::mover::copy::{backup_failure, name_of};
use crate::mover::plan::Outcome;
use crate::mover::prepare::TaskResult;

/// How much older than the volume's annotation its newest backup may be. Masters with folders of
/// their own take turns, so their backups differ slightly in time.
const SLACK_SECONDS: i64 = 120;
/// The time limit for recording a restore in the catalog, during which the pods are down.
const RECORD_TIMEOUT: Duration = Duration::from_secs(10);

type Version<'a> = (&'a Entry, &'a Files);

impl Mover {
    /// Waits until this master has read the cluster's backup settings.
    pub(crate) async fn sources(&self) -> TaskResult<Sources> {
        let mut sources = self.backups.clone();
        let sources = sources.wait_for(Option::is_some).await.ok().and_then(|it| it.clone());
        sources.ok_or_else(|| Outcome::Interrupted("the master is stopping".to_owned()))
    }

    /// The backup for each volume of `group`; `None` for one that starts empty.
    pub(crate) async fn find_backups(
        &self,
        group: &[Volume],
        request: &Request,
    ) -> TaskResult<Vec<Option<Backup>>> {
        // After a restore of the cluster, the operator may yet bring a place or a passphrase.
        let is_cluster_restore = request.action == Action::RecoverIfLost;
        let sources = self.sources().await?;
        let entries = match sources.entries().await {
            Err(error) if is_cluster_restore => return Err(Outcome::Waiting(format!("{error:#}"))),
            entries => entries.map_err(|error| backup_failure(&error))?,
        };

        let mut backups = Vec::new();
        for member in group {
            // After a cluster restore each volume has a request, and so a version, of its own.
            let own = member
                .request
                .as_ref()
                .filter(|own| is_cluster_restore && own.action == request.action);
            let backup = match self.find_backup(&entries, member, own.unwrap_or(request)) {
                Err(_) if entries.is_empty() && sources.backups.is_none() => {
                    let why =
                        "volume backups are off; `up --backup-url` names their place".to_owned();
                    return Err(if is_cluster_restore {
                        Outcome::Waiting(why)
                    } else {
                        Outcome::Failed(why)
                    });
                }
                backup => backup.map_err(Outcome::Failed)?,
            };

            if let Some(Backup { volume, version, .. }) = &backup
                && let Err(error) = sources.find(volume, version).await
            {
                let why = format!("{error:#}");
                return Err(if is_cluster_restore {
                    Outcome::Waiting(why)
                } else {
                    backup_failure(&error)
                });
            }
            backups.push(backup);
        }
        Ok(backups)
    }

    /// Makes the restored versions the newest of their volumes. A place that cannot be written
    /// stops no restore: `status` shows the volume until its next backup, which is due at once.
    pub(crate) async fn record_restores(&self, status: &Status) {
        let Ok(sources) = self.sources().await else { return };
        for transfer in &status.transfers {
            let Some(backup) = &transfer.backup else { continue };
            let record = sources.record_restore(Files {
                volume: transfer.volume.clone(),
                claim: self.view(&transfer.volume).and_then(|it| Some(it.claim()?.to_string())),
                id: backup.version.clone(),
                source: name_of(&transfer.path).to_owned(),
                ..Files::default()
            });
            if let Err(error) = async { tokio::time::timeout(RECORD_TIMEOUT, record).await? }.await
            {
                logging::warn!(volume = transfer.volume, "cannot record a restore: {error:#}");
            }
        }
    }

    /// The backup that `request` means for one volume. `None` if the volume is to start empty,
    /// because it is recovered and its claim has opted out of backups.
    fn find_backup(
        &self,
        entries: &[Entry],
        volume: &Volume,
        request: &Request,
    ) -> Result<Option<Backup>, String> {
        let view = self.view(&volume.name).unwrap_or_default();
        let mut claim = view.claim().unwrap_or_else(|| Key::cluster(&volume.name));
        let mut present = volume.name.clone();
        if let Some(name) = &request.claim {
            claim.name.clone_from(name);
            present =
                self.claims.get(&claim).map(|it| it.spec.volume_name.clone()).unwrap_or_default();
        }

        // Only a user's request brings back the files of an earlier claim with this name.
        let is_restore = request.action == Action::Restore;
        let title = Some(claim.to_string());
        let all =
            Vec::from_iter(catalog::versions(entries).filter(|(_, files)| {
                files.volume == present || (is_restore && files.claim == title)
            }));

        let is_excluded = self
            .claims
            .get(&claim)
            .is_some_and(|it| it.meta.annotation(BACKUP_ENABLED) == Some("false"));
        let shown = view.meta.annotation(LAST_BACKUP).and_then(api::time::parse);
        match select(&all, &present, request, shown) {
            Ok((entry, files)) => Ok(Some(Backup {
                volume: files.repository.clone(),
                version: files.id.clone(),
                time: api::time::seconds(entry.time),
            })),
            Err(_) if is_excluded && !is_restore => Ok(None),
            Err(why) => {
                let master = self.context.identity().unwrap_or_default();
                let mut text = format!("master {master} finds {why} for claim {claim}");
                let namespace = claim.namespace.as_deref().unwrap_or("NAMESPACE");
                if catalog::versions(entries).any(|(_, files)| files.claim == title) {
                    let list = advice::for_client!("volume backups -n {}", namespace);
                    text += &format!("; `{list}` on a master lists others for `volume restore`");
                } else if !is_restore {
                    text += &format!(
                        "; to start it empty, delete it and its pod, and then run `{}` for any \
                         other claim of that pod",
                        advice::for_client!("volume recover CLAIM -n {}", namespace)
                    );
                }
                Err(text)
            }
        }
    }
}

/// The version that a request means among `all`, which are oldest first. `present` is the claim's
/// PersistentVolume, and `shown` the time of its last backup.
fn select<'a>(
    all: &[Version<'a>],
    present: &str,
    request: &Request,
    shown: Option<Timestamp>,
) -> Result<Version<'a>, String> {
    if let Some(prefix) = &request.version {
        let matching = all.iter().filter(|(_, files)| files.id.starts_with(prefix));
        return match BTreeSet::from_iter(matching.clone().map(|(_, files)| &files.id)).len() {
            0 | 1 => matching.copied().next().ok_or_else(|| format!("no backup {prefix}")),
            count => Err(format!("{count} backups whose ids begin with {prefix}")),
        };
    }

    // A retained volume of an earlier claim goes on being saved, so the present one comes first.
    let in_time =
        all.iter().copied().filter(|(entry, _)| request.at.is_none_or(|at| entry.time <= at));
    let newest = in_time.max_by_key(|(_, files)| files.volume == present);
    let latest_time = all.iter().map(|(entry, _)| entry.time).max().unwrap_or_default();
    match (newest, request.at, shown) {
        (None, Some(at), _) => Err(format!("no backup at or before {at:.0}")),
        (None, None, _) => Err("no backup".to_owned()),
        // More would be lost than the user was shown.
        (_, None, Some(shown)) if latest_time.as_second() + SLACK_SECONDS < shown.as_second() => {
            Err(format!(
                "a backup of {latest_time:.0} (--at chooses it), but not the last one of {shown:.0}"
            ))
        }
        (Some(newest), ..) => Ok(newest),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use backup_state::catalog::{Content, Origin};

    #[test]
    fn a_backup_is_chosen_by_id_or_order_and_never_older_than_was_shown() {
        let at = |second| Timestamp::from_second(second).expect("a time");
        // The clock was ahead for the second, and the last is of a retained volume.
        let all =
            [(10, "ab1", "v"), (40, "x", "v"), (20, "ab2", "v"), (30, "cd", "v"), (35, "y", "old")];
        let entries = all.map(|(second, id, volume)| {
            let files = Files { id: id.into(), volume: volume.into(), ..Files::default() };
            Entry::new("t", Origin::Request, at(second), Content::Files(files))
        });
        let all = Vec::from_iter(catalog::versions(&entries));
        let chosen = |version: Option<&str>, before: Option<i64>, shown: Option<i64>| {
            let version = version.map(str::to_owned);
            let request = Request { version, at: before.map(at), ..Request::default() };
            select(&all, "v", &request, shown.map(at)).map(|(_, files)| files.id.as_str()).ok()
        };
        assert_eq!(chosen(None, None, Some(30)), Some("cd"));
        assert_eq!(chosen(None, None, Some(41 + SLACK_SECONDS)), None);
        assert_eq!(chosen(None, Some(20), Some(999)), Some("ab2"));
        assert_eq!(chosen(None, Some(9), None), None);
        assert_eq!(chosen(Some("y"), Some(9), None), Some("y"));
        assert_eq!(chosen(Some("ab"), None, None), None);
        assert_eq!(chosen(Some("e"), Some(30), None), None);
    }
}
