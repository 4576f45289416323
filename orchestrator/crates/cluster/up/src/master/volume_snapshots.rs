//! Starts the controller of VolumeSnapshots and clones, with the definitions that it needs.

use master_runtime::Context;
use registry::Registry;
use registry::builtin_crds::VOLUME_SNAPSHOTS;

use super::start::Setup;
use crate::components::Stage;

/// Creates the definitions, or deletes the unused ones if they are switched off.
pub(super) async fn install_definitions(setup: &Setup<'_>, stage: &Stage, registry: &Registry) {
    if setup.config.flags.is_disabled(join::Addon::VolumeSnapshotCrds) {
        super::definitions::remove(stage, registry, &VOLUME_SNAPSHOTS, "VolumeSnapshots").await;
    } else if !setup.is_hub {
        super::definitions::install(stage, registry, &VOLUME_SNAPSHOTS, "VolumeSnapshots").await;
    }
}

/// Clones need no definition, so it runs without them too.
pub(super) fn start(stage: &Stage, context: &Context) {
    let context = context.clone();
    stage.supervise("volume snapshots", move |_| volume_copies::snapshots::run(context.separate()));
}
