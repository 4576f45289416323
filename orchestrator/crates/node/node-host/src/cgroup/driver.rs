//! The cgroup drivers, and the path that each gives a cgroup. Pure.
//!
//! | driver | the cgroup named `/kubepods-1f/burstable` |
//! |---|---|
//! | `cgroupfs` | `/kubepods-1f/burstable` |
//! | `systemd` | `/kubepods_1f.slice/kubepods_1f-burstable.slice` |
//!
//! A path thus tells its driver, so pods that began under another driver are still managed rightly.

const SLICE_SUFFIX: &str = ".slice";

/// Who makes cgroups. The kubelet must use the same driver as the container runtime.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Driver {
    #[default]
    Cgroupfs,
    Systemd,
}

impl Driver {
    pub const ALL: [Self; 2] = [Self::Cgroupfs, Self::Systemd];

    /// The driver of the cgroup of a pod, of a QoS class or of all pods.
    pub fn of(path: &str) -> Self {
        if path.ends_with(SLICE_SUFFIX) { Self::Systemd } else { Self::Cgroupfs }
    }

    /// The kubelet's `cgroupDriver`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Cgroupfs => "cgroupfs",
            Self::Systemd => "systemd",
        }
    }

    /// The path of the cgroup with this name.
    pub fn path(self, name: &str) -> String {
        if self == Self::Cgroupfs {
            return name.to_owned();
        }

        // A slice's name lists its ancestors, joined by dashes: systemd.slice(5).
        let mut levels = Vec::new();
        let mut path = String::new();
        for level in name.split('/').filter(|level| !level.is_empty()) {
            levels.push(level.replace('-', "_"));
            path = format!("{path}/{}{SLICE_SUFFIX}", levels.join("-"));
        }
        path
    }
}

/// The last level of a cgroup's name, such as `burstable`, from its path under either driver.
pub(super) fn last_level(path: &str) -> Option<&str> {
    match path.strip_suffix(SLICE_SUFFIX) {
        Some(slice) => slice.rsplit(['-', '/']).next(),
        None => path.rsplit('/').next(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slices_are_named_as_by_kubernetes() {
        assert_eq!(
            Driver::Systemd.path("/kubepods/burstable/pod1-2"),
            "/kubepods.slice/kubepods-burstable.slice/kubepods-burstable-pod1_2.slice"
        );
        assert_eq!(Driver::Systemd.path("/kubepods-1f"), "/kubepods_1f.slice");
    }

    #[test]
    fn a_path_tells_its_driver_and_its_class() {
        for driver in [Driver::Cgroupfs, Driver::Systemd] {
            let path = driver.path("/kubepods-1f/burstable");
            assert_eq!((Driver::of(&path), last_level(&path)), (driver, Some("burstable")));
        }
    }
}
