//! The links in `/var/log/containers`, by which log collectors find each container's log and, in
//! the link's name, its pod: `POD_NAMESPACE_CONTAINER-ID.log`.
//!
//! Every cluster and every other kubelet of the machine shares the folder, so a link counts as ours
//! only if it leads to a log of ours.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use super::ManagedPod;
use api::Key;
use shim::{ContainerState, State};

/// A file's name has at most 255 bytes; `.log` takes four.
const STEM_MAX: usize = 251;

/// The folder of the links, beside that of the logs.
pub(crate) fn links_dir(log_dir: &Path) -> PathBuf {
    log_dir.with_file_name("containers")
}

/// Removes the links to the logs of the pods with these uids.
pub(crate) fn remove_links(log_dir: &Path, uids: &[String]) {
    let is_ours = |link: &Path| {
        let log = std::fs::read_link(link).ok()?;
        let pod = log.strip_prefix(log_dir).ok()?.iter().next()?.to_str()?;
        let (_, uid) = pod.rsplit_once('_')?;
        Some(uids.iter().any(|own| own == uid))
    };

    for entry in std::fs::read_dir(links_dir(log_dir)).into_iter().flatten().flatten() {
        if is_ours(&entry.path()) == Some(true) {
            let _ = std::fs::remove_file(entry.path());
        }
    }
}

/// The link to one container's log.
struct LogLink {
    link: PathBuf,
    log: PathBuf,
}

impl LogLink {
    fn of(pod: &ManagedPod, id: &str, container: &ContainerState) -> Self {
        let name = link_name(pod.key(), &container.name, &pod.runtime().container_digits(id));
        Self {
            link: links_dir(&pod.shared().config.log_dir).join(name),
            log: pod.log_file(&container.name, container.attempt),
        }
    }

    fn create(&self) -> io::Result<()> {
        match std::fs::read_link(&self.link) {
            // A name that was cut short is the same for every attempt of the container.
            Ok(log) if log != self.log && log.parent() == self.log.parent() => {
                std::fs::remove_file(&self.link)?;
            }
            Ok(_) => return Ok(()),
            Err(_) => self.link.parent().map_or(Ok(()), std::fs::create_dir_all)?,
        }
        std::os::unix::fs::symlink(&self.log, &self.link)
    }

    fn remove(&self) {
        if std::fs::read_link(&self.link).is_ok_and(|log| log == self.log) {
            let _ = std::fs::remove_file(&self.link);
        }
    }
}

/// The links of one pod.
#[derive(Default)]
pub(super) struct LogLinks {
    /// The containers, by id, that have been looked at.
    linked: BTreeSet<String>,
}

impl LogLinks {
    /// Links the logs of the containers that are new to this worker.
    pub(super) fn follow(&mut self, pod: &ManagedPod, state: &State) {
        let containers = state.containers.iter();
        let mut new: Vec<_> = containers.filter(|(id, _)| !self.linked.contains(*id)).collect();
        new.sort_by_key(|(_, container)| container.attempt);

        for (id, container) in new {
            self.linked.insert(id.clone());
            let link = LogLink::of(pod, id, container);
            if !link.log.exists() {
                link.remove();
            } else if let Err(error) = link.create() {
                let link = link.link.display();
                logging::warn!(%link, %error, "log collectors will not find this container");
            }
        }
    }

    /// Has [`Self::follow`] look at every container again, because its log may be gone.
    pub(super) fn invalidate(&mut self) {
        self.linked.clear();
    }

    /// Removes the link of a container that is forgotten.
    pub(super) fn forget(&mut self, pod: &ManagedPod, id: &str, container: &ContainerState) {
        LogLink::of(pod, id, container).remove();
        self.linked.remove(id);
    }
}

/// Removes the links of a pod that is being removed.
pub(super) fn remove_of_pod(pod: &ManagedPod, state: &State) {
    for (id, container) in &state.containers {
        LogLink::of(pod, id, container).remove();
    }
}

fn link_name(pod: &Key, container: &str, digest: &str) -> String {
    let namespace = pod.namespace.as_deref().unwrap_or_default();
    let stem = format!("{}_{namespace}_{container}-{digest}", pod.name);
    format!("{stem:.STEM_MAX$}.log")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_is_cut_short_leads_to_the_latest_attempt_and_is_not_taken_from_others() {
        let dir = tempfile::tempdir().expect("a directory");
        let (logs, pod) = (dir.path().join("pods"), Key::namespaced("ns", "p".repeat(253)));
        let link = links_dir(&logs).join(link_name(&pod, "c", "1f"));
        let to = |log: &str| LogLink { link: link.clone(), log: logs.join(log) };
        let [first, second, foreign] =
            ["ns_p_a/c/0.log", "ns_p_a/c/1.log", "ns_p_b/c/0.log"].map(to);
        for one in [&first, &second, &foreign] {
            one.create().expect("the name fits");
        }
        first.remove();
        remove_links(&logs, &["b".to_owned()]);
        assert_eq!(std::fs::read_link(&link).expect("is there"), second.log);
        remove_links(&logs, &["a".to_owned()]);
        assert!(!link.is_symlink());
    }
}
