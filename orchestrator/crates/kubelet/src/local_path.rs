//! The node's half of the StorageClass `local-path`: it makes and removes directories, on the orders
//! of the controller ([`controller_runtime::local_path`]). It touches only direct children of its own directory.
//!
//! A PersistentVolume's path cannot be changed, but the data directory can be moved. So a volume is
//! known by the last part of its path ([`locate`]).

use std::fs::{File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use tokio_util::sync::CancellationToken;

use crate::Shared;
use crate::worker::run_blocking;
use api::kinds::NODE;
use api::lifecycle::Subresource;
use api::{Key, Object, Status};
use controller_runtime::local_path::{Action, Order, ROOT, ROOT_ANNOTATION, directory_name};
use controller_runtime::view::Node;
use controller_runtime::{Api, Cache, Controller, Error, Next, WorkQueue, controller};

/// The present place of a volume that was provisioned at `recorded`; `None` if it is not ours.
pub fn locate(data_dir: &Path, volume: &str, recorded: &Path) -> Option<PathBuf> {
    let present = data_dir.join(ROOT).join(directory_name(volume, recorded)?);
    // What is only at the recorded place belongs to another cluster, or to another provisioner.
    (present.exists() || !recorded.exists()).then_some(present)
}

/// Tells the controller where this node keeps volumes.
pub(super) fn announce(node: &mut Object, data_dir: &Path) {
    node.set_annotation(ROOT_ANNOTATION, &data_dir.join(ROOT).to_string_lossy());
}

/// Carries out the orders in this node's Node until `stop`.
pub(super) async fn run(shared: &Shared, stop: CancellationToken) {
    let config = &shared.config;
    let directories = Directories {
        node: Key::cluster(&config.node_name),
        nodes: shared.nodes.clone(),
        data_dir: config.data_dir.clone(),
    };
    let work = WorkQueue::default();
    let queue = work.clone();
    shared.nodes.subscribe(move |change| {
        let Some(node) = change.new else { return };
        Order::volumes(&node.meta).for_each(|volume| queue.add(volume.to_owned()));
    });
    controller::run(&directories, &work, &shared.context.api(Directories::NAME), stop).await;
}

struct Directories {
    node: Key,
    nodes: Cache<Node>,
    data_dir: PathBuf,
}

impl Controller<Api> for Directories {
    /// The name of a volume.
    type Key = String;
    const NAME: &'static str = "kubelet";

    fn keys(&self) -> Vec<String> {
        let node = self.nodes.get(&self.node);
        node.iter().flat_map(|node| Order::volumes(&node.meta)).map(str::to_owned).collect()
    }

    async fn reconcile(&self, volume: &String, api: &Api) -> Result<Next, Error> {
        // Not from the cache, which may still show a removal that has been called off.
        let node = api.get(&NODE, &self.node).await?;
        let open = node.and_then(|node| Order::read(&node, volume)).filter(|order| !order.done);
        let Some(order) = open else { return Ok(Next::Await) };
        let data_dir = self.data_dir.clone();
        let name = volume.clone();
        let mut answer = order.clone();
        let answer = run_blocking(move || {
            let failure = carry_out(&data_dir, &name, &answer).err();
            answer.error = failure.map(|error| format!("{}: {error}", answer.path.display()));
            answer.done = answer.error.is_none();
            answer
        })
        .await;
        let write = |node: &mut Object| {
            if Order::read(node, volume).as_ref() == Some(&order) {
                Order::write(Some(&answer), node, volume);
            }
            Ok(())
        };
        api.modify(&NODE, &self.node, Subresource::Main, write).await?;
        answer.error.map_or(Ok(Next::Await), |why| Err(Status::internal(why).into()))
    }
}

fn carry_out(data_dir: &Path, volume: &str, order: &Order) -> io::Result<()> {
    let path = locate(data_dir, volume, &order.path)
        .ok_or_else(|| io::Error::other("it is not in this node's data directory"))?;
    let removed = match order.action {
        Action::Make => {
            base::file::create_dir_synced(&path, 0o755)?;
            std::fs::set_permissions(&path, Permissions::from_mode(0o777))?;
            File::open(&path)?.sync_all()?;
            return File::open(data_dir.join(ROOT))?.sync_all();
        }
        Action::Discard => std::fs::remove_dir(&path),
        Action::Remove => std::fs::remove_dir_all(&path),
    };
    match removed.as_ref().map_err(io::Error::kind) {
        Err(ErrorKind::NotFound) => Ok(()),
        Err(ErrorKind::DirectoryNotEmpty) if order.action == Action::Discard => Ok(()),
        _ => removed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_is_found_in_the_present_data_directory() {
        let dir = tempfile::tempdir().expect("a directory for the test");
        let at = |path: &str| dir.path().join(path);
        for made in ["new/storage/copied_n_c", "old/storage/copied_n_c", "old/storage/left_n_c"] {
            std::fs::create_dir_all(at(made)).expect("is new");
        }
        for (volume, recorded, expected) in [
            ("copied", "old/storage/copied_n_c", Some("new/storage/copied_n_c")),
            ("copied", "new/storage/copied_n_c", Some("new/storage/copied_n_c")),
            ("lost", "old/storage/lost_n_c", Some("new/storage/lost_n_c")),
            ("left", "old/storage/left_n_c", None),
            ("other", "old/storage/copied_n_c", None),
            ("copied", "opt/copied_n_c", None),
        ] {
            assert_eq!(locate(&at("new"), volume, &at(recorded)), expected.map(at), "{recorded}");
        }
    }

    #[test]
    fn only_a_removal_of_this_nodes_own_volume_loses_files() {
        let dir = tempfile::tempdir().expect("a directory for the test");
        let (own, other) = (dir.path().join("own"), dir.path().join("other"));
        let path = own.join("storage/v_n_c");
        let order = |action| Order::new(action, path.clone());
        carry_out(&own, "v", &order(Action::Make)).expect("is made");
        std::fs::write(path.join("file"), "").expect("is written");
        for harmless in [Action::Make, Action::Discard] {
            carry_out(&own, "v", &order(harmless)).expect("has nothing to do");
        }
        carry_out(&other, "v", &order(Action::Remove)).expect_err("is another cluster's");
        carry_out(&own, "w", &order(Action::Remove)).expect_err("is another volume's");
        assert!(path.join("file").exists());
        for _twice in 0..2 {
            carry_out(&own, "v", &order(Action::Remove)).expect("is removed");
        }
        assert!(!path.exists());
    }
}
