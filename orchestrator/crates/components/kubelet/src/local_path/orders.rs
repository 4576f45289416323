//! Carries out the controller's orders ([`controller_runtime::local_path`]), empties the bin in time,
//! and shows in the Node what the bin holds.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::bin::{self, Bin, FirstSeen};
use super::image::Image;
use super::{locate, name_of};
use crate::Shared;
use crate::stats::counters::Disk;
use api::kinds::NODE;
use api::lifecycle::Subresource;
use api::{Key, Object, Status};
use controller_runtime::local_path::bin::{DeletedClaim, retention, retiring, set_retired};
use controller_runtime::local_path::{Action, Order, ROOT, ROOT_ANNOTATION};
use controller_runtime::view::Node;
use controller_runtime::{Api, Cache, Controller, Error, Next, WorkQueue, controller};
use tasks::run_blocking;

/// Between two looks at the disk, while the bin holds something.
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
        nodes: shared.nodes.clone(),
        data_dir: config.data_dir.clone(),
        bin_changed: Notify::new(),
    };
    let work = WorkQueue::default();
    let queue = work.clone();
    shared.nodes.subscribe(move |change| {
        change.new.into_iter().flat_map(|node| Task::all(node)).for_each(|task| queue.add(task));
    });
    let api = shared.context.api(Directories::NAME);
    tokio::join!(
        controller::run(&directories, &work, &api, stop.clone()),
        stop.run_until_cancelled(directories.expire(shared, &work)),
    );
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Task {
    /// The order for the volume of this name.
    Order(String),
    Retire(PathBuf),
    /// Shows the bin's claims in the Node.
    Publish,
}

impl Task {
    fn all(node: &Node) -> impl Iterator<Item = Self> {
        let orders = Order::volumes(&node.meta).map(|volume| Self::Order(volume.to_owned()));
        orders.chain(retiring(&node.meta).map(Self::Retire)).chain([Self::Publish])
    }
}

struct Directories {
    node: Key,
    nodes: Cache<Node>,
    data_dir: PathBuf,
    bin_changed: Notify,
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
    async fn answer(&self, volume: &str, api: &Api) -> Result<(), Error> {
        // Not from the cache, which may still show a removal that has been called off.
        let node = api.get(&NODE, &self.node).await?;
        let open = node.and_then(|node| Order::read(&node, volume)).filter(Order::is_open);
        let Some(order) = open else { return Ok(()) };
        let data_dir = self.data_dir.clone();
        let name = volume.to_owned();
        let mut answer = order.clone();
        let (answer, in_bin) = run_blocking(move || {
            let failure = carry_out(&data_dir, &name, &answer).err();
            answer.error = failure.map(|error| format!("{}: {error}", answer.path.display()));
            answer.done = answer.error.is_none();
            (answer, Bin(&data_dir).claims())
        })
        .await;
        self.bin_changed.notify_one();
        let write = |node: &mut Object| {
            if Order::read(node, volume).as_ref() == Some(&order) {
                Order::write(Some(&answer), node, volume);
                // In the same write, so that the files are never seen as gone in between.
                DeletedClaim::add(&in_bin, node);
            }
            Ok(())
        };
        api.modify(&NODE, &self.node, Subresource::Main, write).await?;
        answer.error.map_or(Ok(()), |why| Err(Status::internal(why).into()))
    }

    async fn retire(&self, path: &Path, api: &Api) -> Result<(), Error> {
        // Not from the cache: once the request is answered, the directory may be filled again.
        let Some(node) = api.get(&NODE, &self.node).await? else { return Ok(()) };
        let node: Node = node.typed().map_err(Status::internal)?;
        if retiring(&node.meta).all(|asked| asked != path) {
            return Ok(());
        }
        let data_dir = self.data_dir.clone();
        let name = name_of(path).unwrap_or_default().to_owned();
        let put = run_blocking(move || Bin(&data_dir).put(&name, None, bin::now())).await;
        put.map_err(|error| Status::internal(super::at(path)(error)))?;
        self.bin_changed.notify_one();
        let write = |node: &mut Object| {
            set_retired(node, path);
            Ok(())
        };
        api.modify(&NODE, &self.node, Subresource::Main, write).await.map(drop)
    }

    async fn publish(&self, api: &Api) -> Result<(), Error> {
        let Some(node) = self.nodes.get(&self.node) else { return Ok(()) };
        let data_dir = self.data_dir.clone();
        let claims = run_blocking(move || Bin(&data_dir).claims()).await;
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

    /// Empties the bin as time passes and the disk fills. This needs no master.
    async fn expire(&self, shared: &Arc<Shared>, work: &WorkQueue<Task>) {
        let first_seen = Arc::new(Mutex::new(FirstSeen::new()));
        let mut before = 0;
        loop {
            let kept = self.nodes.get(&self.node).and_then(|node| retention(&node.meta));
            let own = Arc::clone(shared);
            let first_seen = Arc::clone(&first_seen);
            let left = run_blocking(move || {
                let config = &own.config;
                let is_short = || {
                    let disk = Disk::of(&config.data_dir.join(ROOT));
                    disk.is_some_and(|disk| bin::is_short(&disk, &config.node.eviction))
                };
                Bin(&config.data_dir).expire(
                    Instant::now(),
                    &mut first_seen.lock(),
                    kept,
                    &is_short,
                )
            });
            let left = left.await.unwrap_or_else(|error| {
                if before != usize::MAX {
                    logging::warn!(%error, "the bin of volumes cannot be emptied");
                }
                usize::MAX
            });
            work.add(Task::Publish);
            before = left;
            tokio::select! {
                () = self.bin_changed.notified() => {}
                () = tokio::time::sleep(INTERVAL), if left > 0 => {}
            }
        }
    }
}

pub(super) fn carry_out(data_dir: &Path, volume: &str, order: &Order) -> io::Result<()> {
    let path = locate(data_dir, volume, &order.path)
        .ok_or_else(|| io::Error::other("it is not in this node's data directory"))?;
    let name = name_of(&path).unwrap_or_default();
    let bin = Bin(data_dir);
    match (order.action, &order.from_bin, &order.to_bin) {
        (Action::Make, from_bin, _) => {
            match from_bin {
                Some(uid) => bin.take(uid, name, order.size.is_some())?,
                None if order.exists => {}
                None => drop(super::make(data_dir, name, order.size)?),
            }
            order.size.map_or(Ok(()), |bytes| Image::new(data_dir, name).grow(bytes))
        }
        (Action::Discard, Some(uid), _) => bin.put_back(uid, name, bin::now()),
        (Action::Discard, None, _) => remove_if_empty(data_dir, name),
        (Action::Remove, _, Some(claim)) => bin.put(name, Some(claim), bin::now()),
        (Action::Remove, _, None) => super::remove(data_dir, name),
    }
}

/// No pod writes meanwhile: the volume never had a PersistentVolume.
fn remove_if_empty(data_dir: &Path, name: &str) -> io::Result<()> {
    if super::exists(data_dir, name) && super::open(data_dir, name)?.read_dir()?.next().is_some() {
        return Ok(());
    }
    super::remove(data_dir, name)
}
