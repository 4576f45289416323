//! The start of a member whose membership follows a file (`cluster/managed`): it waits for its
//! cluster, and begins anew after it was removed.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use futures_util::future::{BoxFuture, FutureExt as _};
use store_config::{ClusterMap, Config, MemberConfig};
use store_engine::command::MemberId;
use store_engine::fault::StopReason;
use store_server::ids::{self, Ids};
use store_server::listen::waiting::Waiting;
use store_server::rpc::{Dialer, Member};
use store_tools::offline::rejoin;
use tokio::time::sleep;

use super::listeners::Listeners;
use crate::cluster::managed::{self, Step};
use crate::cluster::{fence, replace::replace};

const PAUSE: Duration = Duration::from_millis(250);

/// Marks the data of a removed member. It moves aside with them, in one rename.
const REMOVED_MARKER: &str = "member/removed";
const REMOVED_DATA: &str = "member.removed";

/// Such a member would join its cluster, and then serve an empty one under the same cluster id.
pub(super) const NO_SURVIVOR: &str =
    "--force-new-cluster: this member has no data; give the flag to a member that has";

/// Makes a process without data the member `id` of a cluster, however long that takes.
pub(super) fn identify<'a>(
    config: &'a Config,
    path: &'a Path,
    listeners: &'a Listeners,
    id: u64,
) -> BoxFuture<'a, Ids> {
    Box::pin(async move {
        loop {
            match attempt(config, path, listeners, id).boxed().await {
                Ok(ids) => return ids,
                Err(reason) => log_wait(&reason),
            }
            sleep(PAUSE).await;
        }
    })
}

async fn attempt(
    config: &Config,
    path: &Path,
    listeners: &Listeners,
    id: u64,
) -> Result<Ids, String> {
    let listed = managed::read(path, &config.member).await?;
    let ticket = managed::ticket(&config.member.name, &listed);
    let dialer = Dialer::new(config);

    // Data that were set aside prove that a cluster exists, so none may be founded.
    let data_dir = &config.disk.data_dir;
    let step = match rejoin::requested(data_dir) {
        Ok(None) if matches!(data_dir.join(REMOVED_DATA).try_exists(), Ok(false)) => {
            tokio::select! {
                step = await_others(&config.member, path, &listed, &dialer).boxed() => step,
                () = listeners.answer_waiting(Waiting::Ticket(ticket)) => {
                    Step::Wait("--listen-peer-urls is empty".to_owned())
                }
            }
        }
        _ => Step::Join,
    };

    match step {
        Step::Wait(reason) => Err(reason),
        Step::Found => {
            tracing::info!("no desired member has data; founding a cluster");
            Ok(founder_ids(MemberId(id)))
        }
        Step::Join => {
            let member = MemberConfig { initial_cluster: listed, ..config.member.clone() };
            replace(&member, &dialer, Vec::new(), id).boxed().await
        }
    }
}

/// Asks the others until there is something to do, or the file changes.
async fn await_others(
    member: &MemberConfig,
    path: &Path,
    listed: &ClusterMap,
    dialer: &Dialer,
) -> Step {
    while managed::read(path, member).await.as_ref() == Ok(listed) {
        match managed::survey(&member.name, listed, dialer).await {
            Step::Wait(reason) => log_wait(&reason),
            step => return step,
        }
        sleep(PAUSE).await;
    }
    Step::Wait("the desired members have changed".to_owned())
}

fn log_wait(reason: &str) {
    tracing::warn!(reason, "this member has no data, and waits for its cluster");
}

/// The ids of a member that founds a cluster alone. They still show that after an interrupted start.
pub(super) fn founder_ids(member: MemberId) -> Ids {
    Ids { cluster: ids::cluster_id(&[member]), member }
}

/// Marks the data once this member learns of its removal.
pub(super) async fn mark_when_removed(member: Arc<Member>, data_dir: PathBuf) {
    tokio::select! {
        () = member.raft.removed() => {}
        () = member.peers.removed() => {}
        StopReason::Removed = fence::verdict(&member) => {}
    }
    // A marker that a crash loses is written again by the next start.
    if let Err(error) = fs::write(data_dir.join(REMOVED_MARKER), "") {
        tracing::warn!(%error, "cannot mark the data of this removed member");
    }
}

/// Sets marked data aside, in place of those of an earlier removal. Blocks.
pub(super) fn set_aside_if_removed(data_dir: &Path) -> io::Result<()> {
    if !data_dir.join(REMOVED_MARKER).exists() {
        return Ok(());
    }
    let aside = data_dir.join(REMOVED_DATA);
    if aside.exists() {
        fs::remove_dir_all(&aside)?;
    }

    fs::rename(data_dir.join("member"), &aside)?;
    tracing::warn!(path = %aside.display(), "this member was removed; its old data are set aside");
    base::file::sync_parent(&aside)
}
