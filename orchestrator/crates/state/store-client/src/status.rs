//! The store's errors as the API reports them.

use crate::StoreError;
use object_model::Status;
use object_model::failure::Failure;

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Self {
        let mut failure = Self::from(status(&error));
        failure.permanent = matches!(error, StoreError::Denied(_) | StoreError::Config(_));
        failure
    }
}

fn status(error: &StoreError) -> Status {
    match error {
        StoreError::Compacted { .. } => {
            Status::expired("The resourceVersion for the provided list is too old.")
        }
        StoreError::Unavailable(_) => Status::unavailable(error.to_string()),
        StoreError::TooLarge => Status::object_too_large(),
        StoreError::NoSpace => Status::internal("etcdserver: mvcc: database space exceeded"),
        StoreError::Unknown(_) => Status::timeout(
            "the request may or may not have been carried out: the store's answer was lost",
        ),
        StoreError::FutureRevision
        | StoreError::LeaseNotFound
        | StoreError::Denied(_)
        | StoreError::Refused(_)
        | StoreError::Overrun
        | StoreError::Config(_) => Status::internal(error),
    }
}
