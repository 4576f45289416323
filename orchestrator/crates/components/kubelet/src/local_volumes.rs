//! The node's part of local volumes: carries out the orders that the controller writes into the
//! Node ([`controller_runtime::local_path`]), expires the trash, and lists its claims in the Node.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::Shared;
use crate::eviction::{Policy, Signal};
use api::kinds::NODE;
use api::lifecycle::Subresource;
use api::{Key, Object, Status};
use controller_runtime::local_path::trash::{DeletedClaim, retention, retiring, set_retired};
use controller_runtime::local_path::{Order, ROOT, ROOT_ANNOTATION};
use controller_runtime::view::Node;
use controller_runtime::{Api, Cache, Controller, Describe, Error, Next, WorkQueue, controller};
use node_host::counters::Disk;
use pod_volumes::local_path::trash::{self, FirstSeen, Trash};
use pod_volumes::local_path::{carry_out, name_of};
use tasks::run_blocking;

/// The time between two checks of the disk, while the trash holds something.
const INTERVAL: Duration = Duration::from_secs(5);

/// Tells the controller where this node keeps volumes.
pub(crate) fn announce(node: &mut Object, data_dir: &Path) {
    node.set_annotation(ROOT_ANNOTATION, &data_dir.join(ROOT).to_string_lossy());
}

/// Carries out the orders in this node's Node until `stop`.
pub(crate) async fn run(shared: &Arc<Shared>, stop: CancellationToken) {
    let config = &shared.config;
    let directories = Directories {
        node: Key::cluster(&config.node_name),
        nodes: shared.cluster.nodes.clone(),
        data_dir: config.data_dir.clone(),
        trash_changed: Notify::new(),
    };

    let work = WorkQueue::default();
    let queue = work.clone();
    shared.cluster.nodes.subscribe(move |change| {
        change.new.into_iter().flat_map(|node| Task::all(node)).for_each(|task| queue.add(task));
    });

    let api = shared.cluster.context.api(Directories::NAME);
    tokio::join!(
        controller::run(&directories, &work, &api, stop.clone()),
        stop.run_until_cancelled(directories.expire(shared, &work)),
    );
}

/// A key of the work queue.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Task {
    /// Carries out the order for the volume of this name.
    Order(String),
    /// Moves this directory into the trash.
    Retire(PathBuf),
    /// Shows the trash's claims in the Node.
    Publish,
}

impl Describe for Task {
    fn describe(&self) -> String {
        match self {
            Self::Order(name) => format!("volume {name}"),
            Self::Retire(path) => format!("directory {}", path.display()),
            Self::Publish => "the list of claims in the trash".to_owned(),
        }
    }
}

impl Task {
    fn all(node: &Node) -> impl Iterator<Item = Self> {
        let orders = Order::volumes(&node.meta).map(|volume| Self::Order(volume.to_owned()));
        orders.chain(retiring(&node.meta).map(Self::Retire)).chain([Self::Publish])
    }
}

/// The controller of the volumes' directories on this node.
struct Directories {
    node: Key,
    nodes: Cache<Node>,
    data_dir: PathBuf,
    trash_changed: Notify,
}

impl Controller<Api> for Directories {
    type Key = Task;
    const NAME: &'static str = "kubelet";

    fn keys(&self) -> Vec<Task> {
        self.nodes.get(&self.node).iter().flat_map(|node| Task::all(node)).collect()
    }

    async fn reconcile(&self, task: &Task, api: &Api) -> Result<Next, Error> {
        match task {
            Task::Order(volume) => self.answer(volume, api).await?,
            Task::Retire(path) => self.retire(path, api).await?,
            Task::Publish => self.publish(api).await?,
        }
        Ok(Next::Await)
    }
}

impl Directories {
    /// Carries out a volume's open order, and writes the outcome into the Node.
    async fn answer(&self, volume: &str, api: &Api) -> Result<(), Error> {
        // Not from the cache, which may still show a removal that has been called off.
        let node = api.get(&NODE, &self.node).await?;
        let open = node.and_then(|node| Order::read(&node, volume)).filter(Order::is_open);
        let Some(order) = open else { return Ok(()) };

        let data_dir = self.data_dir.clone();
        let name = volume.to_owned();
        let mut answer = order.clone();
        let (answer, in_trash) = run_blocking(move || {
            let failure = carry_out(&data_dir, &name, &answer).err();
            answer.error = failure.map(|error| format!("{}: {error}", answer.path.display()));
            answer.done = answer.error.is_none();
            (answer, Trash(&data_dir).claims())
        })
        .await;
        self.trash_changed.notify_one();

        let write = |node: &mut Object| {
            if Order::read(node, volume).as_ref() == Some(&order) {
                Order::write(Some(&answer), node, volume);
                // In the same write, so that the files are never seen as gone in between.
                DeletedClaim::add(&in_trash, node);
            }
            Ok(())
        };
        api.modify(&NODE, &self.node, Subresource::Main, write).await?;
        answer.error.map_or(Ok(()), |why| Err(Status::internal(why).into()))
    }

    /// Moves a directory into the trash if the Node still asks for that, and confirms it there.
    async fn retire(&self, path: &Path, api: &Api) -> Result<(), Error> {
        // Not from the cache: once the request is answered, the directory may be filled again.
        let Some(node) = api.get(&NODE, &self.node).await? else { return Ok(()) };
        let node: Node = node.typed().map_err(Status::internal)?;
        if retiring(&node.meta).all(|asked| asked != path) {
            return Ok(());
        }

        let data_dir = self.data_dir.clone();
        let name = name_of(path).unwrap_or_default().to_owned();
        let put = run_blocking(move || Trash(&data_dir).put(&name, None, trash::now())).await;
        put.map_err(|error| Status::internal(format!("{}: {error}", path.display())))?;
        self.trash_changed.notify_one();

        let write = |node: &mut Object| {
            set_retired(node, path);
            Ok(())
        };
        api.modify(&NODE, &self.node, Subresource::Main, write).await.map(drop)
    }

    /// Brings the Node's list of deleted claims in line with the trash.
    async fn publish(&self, api: &Api) -> Result<(), Error> {
        let Some(node) = self.nodes.get(&self.node) else { return Ok(()) };
        let data_dir = self.data_dir.clone();
        let claims = run_blocking(move || Trash(&data_dir).claims()).await;

        // Striking off the trash's claims leaves those that only the Node still lists.
        let mut gone = BTreeSet::from_iter(DeletedClaim::uids(&node.meta));
        let added = claims.iter().filter(|claim| !gone.remove(claim.uid.as_str())).count();
        if added == 0 && gone.is_empty() {
            return Ok(());
        }

        let write = |node: &mut Object| {
            gone.iter().for_each(|uid| DeletedClaim::remove(uid, node));
            DeletedClaim::add(&claims, node);
            Ok(())
        };
        api.modify(&NODE, &self.node, Subresource::Main, write).await.map(drop)
    }

    /// Empties the trash as time passes and the disk fills. This needs no master.
    async fn expire(&self, shared: &Arc<Shared>, work: &WorkQueue<Task>) {
        let first_seen = Arc::new(Mutex::new(FirstSeen::new()));
        loop {
            let kept = self.nodes.get(&self.node).and_then(|node| retention(&node.meta));
            let own = Arc::clone(shared);
            let first_seen = Arc::clone(&first_seen);
            let expired = run_blocking(move || {
                let config = &own.config;
                let is_short = || {
                    let disk = Disk::of(&config.data_dir.join(ROOT));
                    disk.is_some_and(|disk| is_near_eviction(&disk, &config.node.eviction))
                };
                Trash(&config.data_dir).expire(
                    Instant::now(),
                    &mut first_seen.lock(),
                    kept,
                    &is_short,
                )
            });
            let left = expired.await;

            if let Err(error) = &left {
                tasks::retrying!("the trash of volumes cannot be emptied", error, INTERVAL);
            }
            let is_empty = left.is_ok_and(|count| count == 0);
            work.add(Task::Publish);

            tokio::select! {
                () = self.trash_changed.notified() => {}
                () = tokio::time::sleep(INTERVAL), if !is_empty => {}
            }
        }
    }
}

/// Whether a disk's free room is below its eviction threshold plus a margin. The default threshold
/// is that margin, and also replaces a configured threshold that is lower.
fn is_near_eviction(disk: &Disk, eviction: &Policy) -> bool {
    let is_low = |free: u64, all: u64, signals: [Signal; 2]| {
        let threshold = |policy: &Policy| {
            let hard = signals.iter().filter_map(|signal| policy.hard.get(signal));
            let soft = signals.iter().filter_map(|signal| Some(&policy.soft.get(signal)?.0));
            hard.chain(soft).map(|amount| amount.of(all.cast_signed())).max().unwrap_or(0)
        };
        let usual = threshold(&Policy::default());
        all > 0 && free.cast_signed() < threshold(eviction).max(usual).saturating_add(usual)
    };
    is_low(disk.available_bytes, disk.capacity_bytes, [Signal::NodeFs, Signal::ImageFs])
        || is_low(disk.inodes_free, disk.inodes, [Signal::NodeFsInodes, Signal::ImageFsInodes])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_trash_gives_way_before_pods_do() {
        let disk = |gib: u64, inodes_free| Disk {
            capacity_bytes: 100 << 30,
            available_bytes: gib << 30,
            inodes: 1_000_000,
            inodes_free,
            ..Disk::default()
        };
        let with = |amount: &str| {
            let hard = [(Signal::NodeFs, amount.parse().expect("an amount"))].into();
            Policy { hard, ..Policy::default() }
        };
        for (free, inodes, policy, expected) in [
            (5, 110_000, Policy::default(), false),
            (3, 110_000, Policy::default(), true),
            (50, 90_000, Policy::default(), true),
            (21, 110_000, with("20%"), true),
            (3, 110_000, with("0%"), true),
        ] {
            let found = is_near_eviction(&disk(free, inodes), &policy);
            assert_eq!(found, expected, "{free} GiB, {inodes} inodes");
        }
    }
}
