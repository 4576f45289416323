//! `orchestrator::client` as it was released.

pub use self::api::Api;
pub use self::context::Context;
pub use self::controller::Controller;
pub use self::metadata_informers::{MetadataInformers, MetadataInformers as Every};
pub use ::controller_runtime::{
    AnyCache, Backend, Cache, Caches, Change, Error, Next, Recorder, Severity, Source, WorkQueue,
    WorkQueue as Work,
};

mod context;
mod pod;

pub mod api;

pub mod backend {
    pub use ::controller_runtime::backend::{Backend, Failure, Record, Scope};
}

pub mod cache {
    pub use ::controller_runtime::cache::{AnyCache, Cache, Change, MetaSubscriber};
}

pub mod clock {
    pub use ::controller_runtime::clock::{JumpDetector, is_ahead};
}

pub mod condition {
    pub use ::controller_runtime::condition::{
        Condition, set_budget_condition, set_condition, set_pod_condition,
    };
}

pub mod controller;

pub mod disruption {
    pub use ::controller_runtime::disruption::{check_and_decrement, count};
}

pub mod election {
    pub use ::master_runtime::election::{Election, Term};
}

pub mod events {
    pub use ::controller_runtime::events::{Recorder, Severity, Source};
}

pub mod every {
    pub use super::metadata_informers::{MetadataInformers, MetadataInformers as Every, PerKind};
}

pub mod exposure {
    pub use ::controller_runtime::exposure::{
        ADDRESSES_MAX, FINALIZER, INGRESS_SERVICE, IngressServer, PROVIDER, ReservedPorts,
        batch_period, is_included, is_managed, is_ready, provider_of,
    };

    /// The node's InternalIP of the family IPv4.
    pub fn address_of(node: &super::view::Node) -> Option<std::net::Ipv4Addr> {
        crate::released::ipv4::find_address(::controller_runtime::exposure::addresses_of(node)?)
    }
}

pub mod key_index {
    pub use ::controller_runtime::key_index::KeyIndex;
}

pub mod local_path {
    pub use ::controller_runtime::local_path::{
        Action, Order, ROOT, ROOT_ANNOTATION, directory_name,
    };
}

pub mod metadata_informers;

pub mod node_lease {
    pub use ::controller_runtime::node_lease::{
        DURATION_SECONDS, HEARTBEAT, NodeLease, STATUS_EVERY,
    };
}

pub mod node_pods {
    use tokio::sync::mpsc::Sender;
    use tokio_util::sync::CancellationToken;

    use super::Context;
    pub use ::controller_runtime::node_pods::{Change, deliver};
    use ::registry::Registry;
    use ::store_client::Store;

    /// Follows the node's pods until `stop`, retrying after failures.
    #[tasks::boxed]
    pub async fn follow_with(
        context: &Context,
        node: String,
        changes: Sender<Change>,
        stop: CancellationToken,
    ) {
        controller_runtime::node_pods::follow(&context.for_node(), node, changes, stop).await;
    }

    /// [`follow_with`] for a caller that has only a store.
    #[tasks::boxed]
    pub async fn follow(
        store: Store,
        node: String,
        changes: Sender<Change>,
        stop: CancellationToken,
    ) {
        let backend =
            master_runtime::backend::of(Registry::new(store, registry::Config::default()));
        stop.run_until_cancelled(deliver(&backend, node, changes)).await;
    }
}

pub mod queue {
    pub use ::controller_runtime::queue::{Outcome, Queue, backoff};
}

pub mod rbac;

pub mod references {
    pub use ::controller_runtime::references::{Reference, of_spec};
}

pub mod reflector {
    pub use ::controller_runtime::reflector::{Reflector, Update};
}

pub mod selectors {
    pub use ::controller_runtime::selectors::{Selecting, SelectorIndex, rarest};
}

pub mod view;

pub mod visits {
    pub use ::controller_runtime::visits::{add, total};
}
