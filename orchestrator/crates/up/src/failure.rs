//! Why a run of the components has failed, for those who decide whether to try again.

use std::error::Error;
use std::fmt;
use std::io::{self, ErrorKind};
use std::path::PathBuf;

use nix::errno::Errno;

use cluster_store::backend;
use tasks::FailureWithCause;

/// The embedded store has stopped while it ran.
#[derive(Debug, thiserror::Error)]
#[error("store: {reason}; the log is {}", .log.display())]
pub(crate) struct StoreStopped {
    pub(crate) reason: String,
    pub(crate) log: PathBuf,
}

/// A component has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) struct ComponentFailure {
    pub(crate) failure: Option<FailureWithCause>,
    pub(crate) log: PathBuf,
}

impl fmt::Display for ComponentFailure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.failure {
            Some(failure) => write!(formatter, "{failure}")?,
            None => write!(formatter, "the cluster stopped")?,
        }
        write!(formatter, "; the log is {}", self.log.display())
    }
}

/// Whether the embedded store did not start, or has stopped.
pub(crate) fn is_of_store(error: &anyhow::Error) -> bool {
    error.is::<StoreStopped>() || backend::is_failure_to_start(error)
}

/// Whether a disk has refused a write. The store passes on only the system's text for that.
pub(crate) fn is_disk_full(error: &anyhow::Error) -> bool {
    let texts = [Errno::ENOSPC, Errno::EDQUOT].map(|errno| io::Error::from(errno).to_string());
    causes(error).any(|cause| {
        let kind = cause.downcast_ref().map(io::Error::kind);
        matches!(kind, Some(ErrorKind::StorageFull | ErrorKind::QuotaExceeded))
            || texts.iter().any(|text| cause.to_string().contains(text))
    })
}

/// The error and its sources, then those of the component that has failed.
fn causes(error: &anyhow::Error) -> impl Iterator<Item = &(dyn Error + 'static)> {
    let component = error.downcast_ref::<ComponentFailure>();
    let cause = component.and_then(|component| component.failure.as_ref()?.cause.as_ref());
    error.chain().chain(cause.into_iter().flat_map(anyhow::Error::chain))
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn failure_of(name: &'static str, cause: anyhow::Error) -> anyhow::Error {
        let root = tasks::Tasks::new();
        root.spawn_typed(name, &root, std::future::ready(Err(cause)));
        root.stopping().await;
        ComponentFailure { failure: root.take_failure_with_cause(), log: "/log".into() }.into()
    }

    #[tokio::test]
    async fn a_full_disk_is_known_by_its_cause_and_the_store_by_its_type() {
        let full = anyhow::Error::new(io::Error::from(ErrorKind::StorageFull)).context("no file");
        let namesake = failure_of("store", full).await;
        assert_eq!(format!("{namesake:#}"), "store: no file; the log is /log");
        assert!(is_disk_full(&namesake) && !is_of_store(&namesake));
        assert!(!is_disk_full(&failure_of("kubelet", anyhow::anyhow!("no file")).await));

        let reason = io::Error::from(Errno::EDQUOT).to_string();
        let store = StoreStopped { reason, log: "/log".into() }.into();
        assert!(is_disk_full(&store) && is_of_store(&store));
    }
}
