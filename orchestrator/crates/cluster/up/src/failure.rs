//! Why a run of the components has failed, for those who decide whether to try again.

use std::error::Error;
use std::fmt;
use std::io::{self, ErrorKind};
use std::path::PathBuf;

use nix::errno::Errno;

use admin::datastore::backend;
use api::Status;
use join::version;
use registry::ClaimError;
use registry::codec::store_error;
use store_client::StoreError;
use tasks::{Failure, FailureWithCause};

/// The embedded store has stopped while it ran.
#[derive(Debug, thiserror::Error)]
#[error("store: {reason}; the log is {}", .log.display())]
pub(crate) struct StoreStopped {
    pub(crate) reason: String,
    pub(crate) log: PathBuf,
}

/// The embedded store has stopped so that its next start can repair it.
#[derive(Debug, thiserror::Error)]
#[error("the store's files are damaged, and will be fetched from another master")]
pub(crate) struct StoreNeedsRepair;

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

/// Describes a failure that is a bug, which a restart may get past. `None` for an error that a
/// component has returned on purpose, such as the refusal of a cloned disk.
pub(crate) fn describe_crash(
    FailureWithCause { failure, cause }: &FailureWithCause,
) -> Option<String> {
    match (failure, cause) {
        (Failure::Failed { .. }, cause) => {
            match cause.as_ref()?.downcast_ref::<apiserver::Error>()? {
                // The API server has a tree of tasks of its own.
                apiserver::Error::Caches(Failure::Panicked { .. } | Failure::Ended { .. }) => {
                    Some(failure.to_string())
                }
                _ => None,
            }
        }
        (Failure::Stuck { .. }, Some(cause)) => {
            Some(format!("{cause}, and its tasks did not stop"))
        }
        _ => Some(failure.to_string()),
    }
}

/// Whether the embedded store did not start, or has stopped.
pub(crate) fn is_of_store(error: &anyhow::Error) -> bool {
    error.is::<StoreStopped>() || backend::is_failure_to_start(error)
}

/// Whether a disk has refused a write. The system's text counts too: nothing else of an I/O error
/// is left in a `Status`, in openraft's errors or in some of the store's released ones.
pub(crate) fn is_disk_full(error: &anyhow::Error) -> bool {
    let texts = [Errno::ENOSPC, Errno::EDQUOT].map(|errno| io::Error::from(errno).to_string());
    causes(error).any(|cause| {
        let kind = cause.downcast_ref().map(io::Error::kind);
        matches!(kind, Some(ErrorKind::StorageFull | ErrorKind::QuotaExceeded))
            || texts.iter().any(|text| cause.to_string().contains(text))
    })
}

/// Whether the store had no quorum, or did not answer.
pub(crate) fn is_for_lack_of_quorum(error: &anyhow::Error) -> bool {
    // A 504 with a cause is about a revision that does not exist yet.
    let has_cause =
        |status: &Status| status.details.iter().any(|details| !details.causes.is_empty());
    causes(error)
        .filter_map(status_of)
        .any(|status| status.code == 503 || (status.code == 504 && !has_cause(&status)))
}

/// Whether a write has failed because the store is at its quota. As in Kubernetes, only etcd's
/// message tells that `Status` from other internal errors.
pub(crate) fn is_for_lack_of_space(error: &anyhow::Error) -> bool {
    let no_space = store_error(&StoreError::NoSpace);
    causes(error).filter_map(status_of).any(|status| status == no_space)
}

/// An error of the store or the registry, as the API reports it. An `#[error(transparent)]` variant
/// leaves its content out of the chain of sources, so each one must be opened here.
fn status_of(cause: &(dyn Error + 'static)) -> Option<Status> {
    if let Some(error) = cause.downcast_ref::<apiserver::Error>() {
        return match error {
            apiserver::Error::Claim(error) => status_of(error),
            apiserver::Error::Store(status) => Some(status.clone()),
            // A cache waits for a store that is out of reach.
            apiserver::Error::Caches(_) | apiserver::Error::Tls(_) => None,
        };
    }
    if let Some(ClaimError::Store(error)) = cause.downcast_ref::<ClaimError>() {
        return Some(store_error(error));
    }
    if let Some(version::Error::Store(error)) = cause.downcast_ref::<version::Error>() {
        return Some(store_error(error));
    }
    if let Some(error) = cause.downcast_ref::<StoreError>() {
        return Some(store_error(error));
    }
    cause.downcast_ref::<Status>().cloned()
}

/// The error and its sources, then those of the component that has failed.
pub(crate) fn causes(error: &anyhow::Error) -> impl Iterator<Item = &(dyn Error + 'static)> {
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

    /// The forms in which an error of the store ends a run.
    async fn forms_of(cause: &StoreError) -> Vec<anyhow::Error> {
        let claim = || ClaimError::Store(cause.clone());
        let status = || store_error(cause);
        vec![
            anyhow::Error::new(cause.clone()).context("cannot read"),
            status().into(),
            claim().into(),
            version::Error::Store(cause.clone()).into(),
            failure_of("API server", apiserver::Error::Claim(claim()).into()).await,
            failure_of("API server", apiserver::Error::Store(status()).into()).await,
            failure_of("scheduler", controller_runtime::Error::Refused(status()).into()).await,
        ]
    }

    #[tokio::test]
    async fn a_lack_of_quorum_or_space_is_known_in_every_wrapper_and_not_by_its_text() {
        for (cause, lacks_quorum, lacks_space) in [
            (StoreError::Unavailable("no leader".to_owned()), true, false),
            (StoreError::Unknown("timed out".to_owned()), true, false),
            (StoreError::NoSpace, false, true),
            (StoreError::Denied("no role".to_owned()), false, false),
        ] {
            for error in forms_of(&cause).await {
                assert_eq!(is_for_lack_of_quorum(&error), lacks_quorum, "{error:#}");
                assert_eq!(is_for_lack_of_space(&error), lacks_space, "{error:#}");
            }
            let quoted = anyhow::Error::msg(cause.to_string());
            assert!(!is_for_lack_of_quorum(&quoted) && !is_for_lack_of_space(&quoted));
        }
    }

    #[test]
    fn a_panic_is_a_crash_and_a_refusal_is_not() {
        let panicked = || Failure::Panicked { name: "reflector", reason: "boom".to_owned() };
        let returned = |cause: anyhow::Error| FailureWithCause {
            failure: Failure::Failed { name: "component", reason: cause.to_string() },
            cause: Some(cause),
        };

        assert!(describe_crash(&FailureWithCause { failure: panicked(), cause: None }).is_some());
        assert!(describe_crash(&returned(apiserver::Error::Caches(panicked()).into())).is_some());
        assert_eq!(describe_crash(&returned(anyhow::anyhow!("this disk is a clone"))), None);
    }

    #[test]
    fn a_timeout_counts_in_any_words_but_a_future_revision_does_not() {
        assert!(is_for_lack_of_quorum(&Status::timeout("reworded").into()));
        assert!(!is_for_lack_of_quorum(&Status::too_large_revision(9, 7).into()));
    }

    #[tokio::test]
    async fn a_full_disk_is_known_by_its_cause_and_the_store_by_its_type() {
        let full = anyhow::Error::new(io::Error::from(ErrorKind::StorageFull)).context("no file");
        let namesake = failure_of("store", full).await;
        assert_eq!(format!("{namesake:#}"), "store: no file; the log is /log");
        assert!(is_disk_full(&namesake) && !is_of_store(&namesake));
        assert!(!is_disk_full(&failure_of("kubelet", anyhow::anyhow!("no file")).await));

        assert!(is_disk_full(&Status::internal(io::Error::from(Errno::ENOSPC)).into()));

        let reason = io::Error::from(Errno::EDQUOT).to_string();
        let store = StoreStopped { reason, log: "/log".into() }.into();
        assert!(is_disk_full(&store) && is_of_store(&store));
    }
}
