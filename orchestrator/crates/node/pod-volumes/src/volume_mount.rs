//! Resolves one `volumeMount` to a bind mount.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

use k8s_openapi::api::core::v1::{Container, PodSpec, Volume, VolumeMount};

use crate::directory;
use pod_spec::budget::Budget;
use pod_spec::env::ConfigError;
use pod_spec::oci::Bind;

/// The most bytes of all subpaths of a container together.
pub(crate) const SUBPATH_BYTES_MAX: usize = 1 << 20;

/// `mountPropagation`: the directions in which later mounts below a path propagate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Propagation {
    /// In neither direction.
    Private,
    /// From the outside into the container.
    HostToContainer,
    /// In both directions.
    Bidirectional,
}

impl Propagation {
    fn of(mount: &VolumeMount) -> Self {
        match mount.mount_propagation.as_deref() {
            Some("HostToContainer") => Self::HostToContainer,
            Some("Bidirectional") => Self::Bidirectional,
            _ => Self::Private,
        }
    }
}

/// A resolved `volumeMount`.
#[derive(Debug)]
pub(crate) struct ResolvedMount {
    /// The bind mount. Staging replaces its source.
    pub(crate) bind: Bind,
    /// Set if the volume cannot be bound directly, and has to be staged first.
    pub(crate) staged: Option<Staged>,
}

/// A mount that has to be staged.
#[derive(Debug)]
pub(crate) struct Staged {
    /// Which of the container's mounts this is.
    pub(crate) nth: usize,
    /// The volume's name.
    pub(crate) name: String,
    /// The subpath; empty for the whole volume.
    pub(crate) sub_path: PathBuf,
    /// The mount's propagation.
    pub(crate) propagation: Propagation,
    /// The volume is a `hostPath`.
    pub(crate) of_node: bool,
    /// A missing directory is an error, and is not created. A claim's data must never be replaced
    /// by an empty directory.
    pub(crate) must_exist: bool,
}

impl ResolvedMount {
    /// Reads the `nth` mount of a container.
    pub(crate) fn new(
        spec: &PodSpec,
        container: &Container,
        mount: &VolumeMount,
        nth: usize,
        environment: &[(String, String)],
        pod_dir: &Path,
    ) -> Result<Self, ConfigError> {
        let mut volumes = spec.volumes.iter().flatten();
        let volume = volumes.find(|volume| volume.name == mount.name).ok_or_else(|| {
            ConfigError(format!(
                "cannot find volume \"{}\" to mount into container \"{}\"",
                mount.name, container.name
            ))
        })?;

        let sub_path = sub_path(mount, environment)?;
        let propagation = Propagation::of(mount);
        let source = match &volume.host_path {
            Some(path) => path.path.clone().into(),
            None => directory(pod_dir, &volume.name),
        };
        let bind = Bind {
            source,
            target: absolute(&mount.mount_path),
            read_only: mount.read_only == Some(true) || is_read_only(volume),
            recursive_read_only: recursive_read_only(mount)?,
            shared: propagation == Propagation::Bidirectional,
        };

        let of_node = volume.host_path.is_some();
        let kind = volume.host_path.as_ref().and_then(|path| path.type_.as_deref());
        let name = mount.name.clone();
        let must_exist = kind == Some("Directory");
        let staged = Staged { nth, name, sub_path, propagation, of_node, must_exist };
        let whole = staged.sub_path.as_os_str().is_empty();
        let needed = of_node || !whole || is_shared(spec, &volume.name);
        Ok(Self { bind, staged: needed.then_some(staged) })
    }
}

/// Whether a volume is read-only whatever its mount says. Those that the kubelet writes are, and so
/// are claims, CSI and NFS volumes with `readOnly`.
pub(crate) fn is_read_only(volume: &Volume) -> bool {
    (volume.empty_dir.is_none() && volume.host_path.is_none() && volume.nfs.is_none())
        || volume.nfs.as_ref().is_some_and(|source| source.read_only == Some(true))
        || volume.csi.as_ref().is_some_and(|source| source.read_only == Some(true))
        || volume
            .persistent_volume_claim
            .as_ref()
            .is_some_and(|claim| claim.read_only == Some(true))
}

/// Whether any container mounts the volume with mount propagation.
pub(crate) fn is_shared(spec: &PodSpec, volume: &str) -> bool {
    let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let mut mounts = containers.flat_map(|container| container.volume_mounts.iter().flatten());
    mounts.any(|mount| mount.name == volume && Propagation::of(mount) != Propagation::Private)
}

/// The mount's `subPath` or expanded `subPathExpr`; empty for the whole volume.
fn sub_path(mount: &VolumeMount, environment: &[(String, String)]) -> Result<PathBuf, ConfigError> {
    let mut missing = BTreeSet::new();
    let text = match mount.sub_path_expr.as_deref().filter(|text| !text.is_empty()) {
        Some(text) => Budget::new("subPathExpr", SUBPATH_BYTES_MAX).expand(text, |name| {
            let found = environment.iter().find(|(known, _)| known == name);
            let value = found.map(|(_, value)| value.as_str()).filter(|value| !value.is_empty());
            if value.is_none() {
                missing.insert(name.to_owned());
            }
            value
        })?,
        None => mount.sub_path.clone().unwrap_or_default(),
    };
    if !missing.is_empty() {
        let names: Vec<String> = missing.into_iter().collect();
        return Err(ConfigError(format!("missing value for {}", names.join(", "))));
    }

    let path = PathBuf::from(&text);
    if path.is_absolute() {
        return Err(ConfigError(format!("error SubPath `{text}` must not be an absolute path")));
    }
    if path.components().any(|part| part == Component::ParentDir) {
        let message = format!("unable to provision SubPath `{text}`: must not contain '..'");
        return Err(ConfigError(message));
    }
    Ok(path)
}

fn recursive_read_only(mount: &VolumeMount) -> Result<bool, ConfigError> {
    let mode = mount.recursive_read_only.as_deref().unwrap_or("Disabled");
    let wrong = |why: &str| {
        let name = &mount.name;
        Err(ConfigError(format!("volume \"{name}\" requested recursive read-only mode, but {why}")))
    };
    match mount.mount_propagation.as_deref() {
        _ if mode == "Disabled" => Ok(false),
        _ if mount.read_only != Some(true) => wrong("it is not read-only"),
        None | Some("None") => Ok(true),
        Some(other) => wrong(&format!("it is not compatible with propagation \"{other}\"")),
    }
}

/// Normalizes a mount path: no doubled or trailing slashes, no `.`.
pub(crate) fn absolute(path: &str) -> String {
    let parts = Path::new(path).components();
    let clean: PathBuf = parts.filter(|part| matches!(part, Component::Normal(_))).collect();
    format!("/{}", clean.display())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn run(mounts: Value) -> Result<Vec<ResolvedMount>, ConfigError> {
        let spec: PodSpec = serde_json::from_value(json!({
            "containers": [{"name": "c", "volumeMounts": mounts}],
            "volumes": [
                {"name": "a", "emptyDir": {}}, {"name": "m", "configMap": {"name": "m"}},
                {"name": "s", "emptyDir": {}}, {"name": "h", "hostPath": {"path": "/srv"}}],
        }))
        .expect("a spec");
        let (container, pod) = (&spec.containers[0], Path::new("/pod"));
        let mounts = container.volume_mounts.iter().flatten().enumerate();
        mounts
            .map(|(nth, mount)| ResolvedMount::new(&spec, container, mount, nth, &[], pod))
            .collect()
    }

    #[test]
    fn mounts_say_what_is_shown_where_and_to_whom() {
        let wanted = run(json!([
            {"name": "a", "mountPath": "/data/"}, {"name": "a", "mountPath": "ro", "readOnly": true},
            {"name": "a", "mountPath": "/all", "readOnly": true, "recursiveReadOnly": "Enabled"},
            {"name": "a", "mountPath": "/part", "subPath": "x"}, {"name": "m", "mountPath": "/m"},
            {"name": "h", "mountPath": "/h", "mountPropagation": "HostToContainer"},
            {"name": "s", "mountPath": "/s", "mountPropagation": "Bidirectional"},
            {"name": "s", "mountPath": "/s2"}]));
        let line = |ResolvedMount { bind, staged }: &ResolvedMount| {
            let access = match (bind.read_only, bind.recursive_read_only) {
                (false, _) => "rw",
                (true, false) => "ro",
                (true, true) => "rro",
            };
            let staged = staged.as_ref().map_or_else(String::new, |staged| {
                let origin = if staged.of_node { "node" } else { "pod" };
                format!(" {origin} {:?} {:?}", staged.propagation, staged.sub_path)
            });
            format!("{} {} {access}{staged}", bind.source.display(), bind.target)
        };
        assert_eq!(
            wanted.expect("all there").iter().map(line).collect::<Vec<_>>(),
            [
                "/pod/volumes/a /data rw",
                "/pod/volumes/a /ro ro",
                "/pod/volumes/a /all rro",
                "/pod/volumes/a /part rw pod Private \"x\"",
                "/pod/volumes/m /m ro",
                "/srv /h rw node HostToContainer \"\"",
                "/pod/volumes/s /s rw pod Bidirectional \"\"",
                "/pod/volumes/s /s2 rw pod Private \"\"",
            ]
        );
    }

    #[test]
    fn parts_of_volumes_are_named_by_their_mounts() {
        let named = |mount: Value| {
            let mut mount = mount;
            mount["name"] = json!("a");
            mount["mountPath"] = json!("/x");
            let environment =
                [("POD".to_owned(), "p".to_owned()), ("NO".to_owned(), String::new())];
            let mount = serde_json::from_value(mount).expect("a mount");
            sub_path(&mount, &environment).map_err(|error| error.0)
        };
        for (mount, expected) in [
            (json!({}), Ok("")),
            (json!({"subPath": "a/b"}), Ok("a/b")),
            (json!({"subPathExpr": "$(POD)/$$(POD)"}), Ok("p/$(POD)")),
            (json!({"subPathExpr": "$(X)$(NO)$(X)"}), Err("missing value for NO, X")),
            (json!({"subPath": "/a"}), Err("error SubPath `/a` must not be an absolute path")),
            (
                json!({"subPath": "a/../b"}),
                Err("unable to provision SubPath `a/../b`: must not contain '..'"),
            ),
        ] {
            let expected = expected.map(PathBuf::from).map_err(str::to_owned);
            assert_eq!(named(mount.clone()), expected, "{mount}");
        }
    }

    #[test]
    fn what_cannot_be_mounted_is_named() {
        for (mount, expected) in [
            (json!({"name": "no"}), "cannot find volume \"no\" to mount into container \"c\""),
            (
                json!({"name": "a", "recursiveReadOnly": "Enabled"}),
                "volume \"a\" requested recursive read-only mode, but it is not read-only",
            ),
            (
                json!({"name": "a", "readOnly": true, "recursiveReadOnly": "IfPossible",
                       "mountPropagation": "HostToContainer"}),
                "volume \"a\" requested recursive read-only mode, but it is not compatible with \
                 propagation \"HostToContainer\"",
            ),
        ] {
            let mut mount = mount;
            mount["mountPath"] = json!("/x");
            let error = run(json!([mount])).expect_err("is wrong");
            assert_eq!(error, ConfigError(expected.into()));
        }
    }
}
