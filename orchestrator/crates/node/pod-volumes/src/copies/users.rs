//! Which pods use a volume of this node.
//!
//! Before a container starts, its pod's directory gets a file for each such volume. So the answer
//! needs no API server, and covers pods whose objects are gone. A pod that an earlier release has
//! started is known by the mounts of its processes.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;

use k8s_openapi::api::core::v1::PodSpec;

use super::VolumeCopies;
use super::gate::Permit;
use crate::VolumeError;
use crate::meters::LOCAL;
use api::Object;
use controller_runtime::local_path::ROOT;
use linux::mountinfo::{self, Mount};
use node_host::cgroup;
use pod_spec::oci::Qos;
use tasks::run_blocking;

/// The folder, in a pod's directory, with an empty file for each local volume that the pod uses.
const RECORD_FOLDER: &str = "local-volumes";
/// The folders of volumes in the data directory: a volume's files are at or below `FOLDER/NAME`.
const VOLUME_FOLDERS: [&str; 2] = [ROOT, crate::local_path::MOUNTS];

/// A pod that uses a volume.
pub(super) struct User {
    pub(super) uid: String,
    /// The Pod; `None` if another pod has taken its name, or this kubelet has not adopted it yet.
    pub(super) object: Option<Arc<Object>>,
    /// The pod's cgroup, if that has processes.
    pub(super) cgroup: Option<String>,
}

impl User {
    pub(super) fn name(&self) -> String {
        self.object.as_ref().map_or_else(|| self.uid.clone(), |pod| pod.key().to_string())
    }
}

/// Records the pod as a user of the volumes in `spec`, whose claims are paths by now. None of them
/// is paused or filled while the result is held.
#[tasks::boxed]
pub async fn begin_start(
    copies: &VolumeCopies,
    pod_dir: &Path,
    spec: &PodSpec,
) -> Result<Option<Permit>, VolumeError> {
    let volumes = volumes_in(spec, &copies.config.data_dir);
    if volumes.is_empty() {
        return Ok(None);
    }

    let failed = |message| VolumeError::SetUp { volume: volumes.join(", "), message };
    let permit = copies.gate.start(&volumes).await.map_err(|why| failed(why.message))?;

    let folder = pod_dir.join(RECORD_FOLDER);
    let names = volumes.clone();
    let record = move || {
        std::fs::create_dir_all(&folder)?;
        names.iter().try_for_each(|name| std::fs::write(folder.join(name), ""))
    };
    run_blocking(record).await.map_err(|why| failed(why.to_string()))?;
    Ok(Some(permit))
}

/// The names of the local volumes to which the `hostPath` volumes of `spec` lead, each once.
fn volumes_in(spec: &PodSpec, data_dir: &Path) -> Vec<String> {
    let paths = spec.volumes.iter().flatten().filter_map(|volume| volume.host_path.as_ref());
    let names = paths.filter_map(|source| {
        let mut parts = Path::new(&source.path).strip_prefix(data_dir).ok()?.iter();
        parts.next().filter(|folder| VOLUME_FOLDERS.iter().any(|own| folder == own))?;
        parts.next()?.to_str().filter(|name| *name != "..").map(str::to_owned)
    });
    Vec::from_iter(BTreeSet::from_iter(names))
}

/// The pods that use an existing volume. This call blocks.
pub(super) fn of(copies: &VolumeCopies, volume: &str) -> io::Result<Vec<User>> {
    let pods = copies.pods.list();
    let live = copies.pods.live_uids();

    let mut users = Vec::new();
    for dir in std::fs::read_dir(copies.config.data_dir.join("pods"))? {
        let dir = dir?;
        let records = dir.path().join(RECORD_FOLDER);
        let is_recorded = records.join(volume).exists();
        let uid = dir.file_name().to_string_lossy().into_owned();

        // The Pod may be gone, and its QoS class with it, so try each class.
        let mut cgroups = [Qos::Guaranteed, Qos::Burstable, Qos::BestEffort]
            .into_iter()
            .map(|qos| cgroup::of_pod(&copies.config.cgroup_root, qos, &uid));
        let cgroup = cgroups.find(|cgroup| {
            let processes = cgroup::processes(cgroup);
            !processes.is_empty() && (is_recorded || any_mounts(&processes, volume))
        });

        let object = pods.iter().find(|pod| pod.uid() == uid).cloned();
        // A worker may be starting its first container without having published the pod.
        let may_start = is_recorded && (live.contains(&uid) || object.is_none());
        if cgroup.is_some() || may_start {
            users.push(User { uid, object, cgroup });
        }
    }
    Ok(users)
}

/// Whether any of the processes has mounted the volume. Each mount namespace is read once.
fn any_mounts(processes: &BTreeSet<i32>, volume: &str) -> bool {
    let mut namespaces = BTreeSet::new();
    processes.iter().any(|pid| {
        std::fs::read_link(format!("/proc/{pid}/ns/mnt")).is_ok_and(|it| namespaces.insert(it))
            && mountinfo::of_process(&format!("/proc/{pid}"))
                .is_ok_and(|table| has_mount(&table, volume))
    })
}

/// Whether a mount table has a mount of the volume, or of a part of it. A node agent that sees the
/// folders of all pods does not count.
fn has_mount(table: &[Mount], volume: &str) -> bool {
    let in_pod_folder = LOCAL.replace('/', "~");
    table.iter().any(|mount| {
        let root = mount.root.to_string_lossy();
        root.contains(&format!("/{ROOT}/"))
            && root.split('/').any(|part| part == volume)
            && !mount.point.to_string_lossy().contains(&in_pod_folder)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pods_volumes_are_its_paths_in_the_storage_directory() {
        let paths = [
            "/d/storage/a",
            "/d/storage/a/sub",
            "/d/mounts/b/data",
            "/d/storage",
            "/d/pods/c",
            "/storage/e",
            "/d/storage/../f",
        ];
        let volumes = paths.map(|path| json!({"name": "v", "hostPath": {"path": path}}));
        let spec = serde_json::from_value(json!({"containers": [], "volumes": volumes}));
        assert_eq!(volumes_in(&spec.expect("a spec"), Path::new("/d")), ["a", "b"]);
    }

    #[test]
    fn a_pod_of_an_earlier_release_is_known_by_its_mounts() {
        for (root, mount_point, expected) in [
            ("/d/storage/v_n_c", "/data", true),
            ("/d/storage/v_n_c/sub", "/data", true),
            ("/d/storage/v_n_c_1", "/data", false),
            ("/", "/host/d/storage/v_n_c", false),
            ("/d/storage/v_n_c", "/pods/u/volumes/kubernetes.io~local-volume/v", false),
        ] {
            let table =
                format!("1 0 0:1 / / rw\n2 1 8:1 {root} {mount_point} rw - ext4 /dev/a rw\n");
            let table = mountinfo::parse(table.as_bytes());
            assert_eq!(has_mount(&table, "v_n_c"), expected, "{root} at {mount_point}");
        }
    }
}
