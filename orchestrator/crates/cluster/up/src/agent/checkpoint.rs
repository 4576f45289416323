//! Which nodes keep a [checkpoint]: those under WireGuard, whose site may lose its line for hours.
//! Others start no pod without a master, as in Kubernetes.

use crate::components::stages::Stages;
use component_client::Client;
use controller_runtime::Context;
use controller_runtime::checkpoint::{self, Checkpoint};
use join::{Membership, Transport};

/// The context of a node's components, which reads and writes through `client`.
pub(super) fn context(client: &Client, membership: &Membership, stages: &Stages) -> Context {
    let Stages { control, edge, .. } = stages;
    if !matches!(membership.settings.transport, Transport::Wireguard { .. }) {
        checkpoint::discard(&edge.data_dir);
        return Context::over_api(client.clone(), &edge.tasks, &edge.root);
    }

    let checkpoint = Checkpoint::open(&edge.data_dir, client.contact());
    let backend = checkpoint.backend(client.clone());
    // This stage stops before the pods do.
    control.spawn("checkpoint", checkpoint.keep(control.token()));
    Context::new(backend, &edge.tasks, &edge.root)
}
