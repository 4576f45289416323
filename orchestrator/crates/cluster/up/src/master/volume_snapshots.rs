//! Starts the controller of VolumeSnapshots and clones, with the definitions that it needs.

use master_runtime::Context;
use registry::Registry;

use super::start::Setup;
use crate::components::Stage;

/// Creates the definitions. A store that is full must not keep the master from starting.
pub(super) async fn install_definitions(setup: &Setup<'_>, registry: &Registry) {
    if !setup.is_hub
        && !setup.config.flags.volume_snapshots.no_volume_snapshot_definitions
        && let Err(error) = registry::builtin_crds::VOLUME_SNAPSHOTS.install(registry).await
    {
        logging::warn!(%error, "cannot create the CRDs of VolumeSnapshots");
    }
}

/// Clones need no definition, so it runs without them too.
pub(super) fn start(stage: &Stage, context: &Context) {
    stage.spawn("volume snapshots", volume_copies::snapshots::run(context.separate()));
}
