//! `orchestrator::kubeconfig` as it was released.

pub use user_client::kubeconfig::{
    Caller, Entry, Error, MergeError, Target, add, add_as, locate, refresh, remove,
};
