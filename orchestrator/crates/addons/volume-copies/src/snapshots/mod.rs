//! Snapshots and clones of the built-in provisioner's volumes, by Kubernetes' objects.
//!
//! ```text
//! VolumeSnapshot ──▶ VolumeSnapshotContent ──▶ a directory beside the volume's
//! claim with a snapshot or a claim as its data source ──▶ a directory on its node ──▶ its volume
//! ```
//!
//! It does the work of upstream's snapshot-controller, and that of a CSI driver's snapshotter and
//! provisioner. The pure `plan` decides; the `controller` writes, and has the nodes copy.

mod controller;
mod directory;
mod objects;
mod plan;

use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tokio_util::sync::CancellationToken;

use api::{Kind, Kinds};
use controller::SnapshotController;
use controller_runtime::Error;
use controller_runtime::local_path::{CLASS, PROVISIONER};
use controller_runtime::view::{Node, PersistentVolumeClaim, Typed as _};
use directory::Owner;
use master_runtime::{Api, Context, MetadataInformers};
use objects::{API_VERSION, Class, DEFAULT_CLASS};
use plan::Source;
use registry::builtin_crds::VOLUME_SNAPSHOTS;

const NAME: &str = "snapshot-controller";
/// Pause after the default class was refused.
const CLASS_RETRY: Duration = Duration::from_secs(10);

/// Runs on the elected master until the context stops.
#[tasks::boxed]
pub async fn run(context: Context) -> Result<(), !> {
    let work = |term: CancellationToken| {
        let context = context.separate();
        Box::pin(async move {
            let controlling = async {
                first_use(&context.separate()).await;
                Box::pin(SnapshotController::run(&context, term.clone())).await;
            };
            let api = context.api(NAME);
            let both = async { tokio::join!(Box::pin(offer_class(&api)), Box::pin(controlling)) };
            term.run_until_cancelled(both).await;
            Ok(())
        })
    };
    context.lead("volume-snapshots", work).await
}

/// Returns once an object needs the controller. It reads only caches that a master has anyway.
async fn first_use(context: &Context) {
    let used = CancellationToken::new();

    let by_claim = used.clone();
    context.caches.get::<PersistentVolumeClaim>().subscribe(move |change| {
        if Source::of_unbound(change.latest()).is_some() || plan::is_held(change.latest()) {
            by_claim.cancel();
        }
    });

    let by_node = used.clone();
    context.caches.get::<Node>().subscribe(move |change| {
        if !Owner::all_on(change.latest()).is_empty() {
            by_node.cancel();
        }
    });

    let by_snapshot = used.clone();
    let is_snapshot =
        |kind: &Kind| kind.group == VOLUME_SNAPSHOTS.group && kind.plural != Class::kind().plural;
    let _informers =
        MetadataInformers::follow(context, is_snapshot, move |_, _, _, _| by_snapshot.cancel());

    used.cancelled().await;
}

/// Creates the VolumeSnapshotClass if it is missing, once each time that its kind begins to be
/// served. The class goes with its definition, as when a chart is uninstalled.
async fn offer_class(api: &Api) {
    let mut kinds = api.context().registry.catalog().follow();
    loop {
        match controller::served(Class::kind(), api) {
            Ok(kind) => match create_class(&kind, api).await {
                Ok(()) => {
                    let is_gone =
                        |all: &Arc<Kinds>| VOLUME_SNAPSHOTS.served(&kind.plural, all).is_none();
                    if kinds.wait_for(is_gone).await.is_err() {
                        return;
                    }
                }
                Err(error) => {
                    tasks::retrying!(
                        "cannot create the default VolumeSnapshotClass",
                        error,
                        CLASS_RETRY
                    );
                    tokio::time::sleep(CLASS_RETRY).await;
                }
            },
            Err(_) if kinds.changed().await.is_ok() => {}
            Err(_) => return,
        }
    }
}

async fn create_class(kind: &Kind, api: &Api) -> Result<(), Error> {
    let present = api.context().registry.list(kind, None, &Default::default()).await?.items;
    if present.iter().any(|class| class.name() == CLASS) {
        return Ok(());
    }

    let has_default = present.iter().any(|class| {
        class.text("/driver") == Some(PROVISIONER)
            && class.annotation(DEFAULT_CLASS) == Some("true")
    });
    let class = json!({
        "apiVersion": API_VERSION, "kind": kind.kind,
        "metadata": {"name": CLASS, "annotations": {DEFAULT_CLASS: (!has_default).to_string()}},
        "driver": PROVISIONER, "deletionPolicy": "Delete",
    });
    api.create(kind, class).await.map(drop)
}
