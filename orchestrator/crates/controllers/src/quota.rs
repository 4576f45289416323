//! Computes the status of ResourceQuotas. It is only a report: the `registry` crate enforces
//! quotas.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Map, Value};

use api::kinds::{PERSISTENT_VOLUME_CLAIM, RESOURCE_QUOTA, SERVICE, usage};
use api::{Key, Object, Status};
use client::view::Pod;
use client::{AnyCache, Api, Context, Controller, Error, MetadataInformers, Next, WorkQueue};
use registry::Part;

/// Changes within this time are counted together.
const BATCH_PERIOD: Duration = Duration::from_millis(200);

/// Reconciles the used amounts of ResourceQuotas.
pub(super) struct ResourceQuotaController {
    quotas: Arc<dyn AnyCache>,
    objects: Arc<MetadataInformers>,
}

impl ResourceQuotaController {
    pub(super) fn new(context: &Context) -> (Self, WorkQueue<Key>) {
        let (work, quotas) = (WorkQueue::default(), context.caches.any(&RESOURCE_QUOTA));
        let (queue, all) = (work.clone(), Arc::clone(&quotas));
        let recount = move |namespace: &str| {
            all.keys_in(namespace).into_iter().for_each(|key| queue.add_after(key, BATCH_PERIOD));
        };
        let of_pods = recount.clone();
        context.caches.get::<Pod>().subscribe(move |change| {
            let ended = |pod: &Arc<Pod>| pod.is_terminal();
            // A pod that was resized counts by its status too.
            if change.latest().meta.generation > 1 || change.old.map(ended) != change.new.map(ended)
            {
                of_pods(&change.latest().meta.namespace);
            }
        });
        let objects =
            MetadataInformers::follow(context, usage::is_counted, move |_, kind, old, new| {
                let by_spec =
                    [&*RESOURCE_QUOTA, &*SERVICE, &*PERSISTENT_VOLUME_CLAIM].contains(&kind);
                if let Some(meta) = if by_spec { new.or(old) } else { new.xor(old) } {
                    recount(&meta.namespace);
                }
            });
        (Self { quotas, objects }, work)
    }
}

impl Controller for ResourceQuotaController {
    type Key = Key;
    const NAME: &'static str = "resourcequota-controller";

    fn keys(&self) -> Vec<Key> {
        self.quotas.keys()
    }

    async fn reconcile(&self, key: &Key, api: &Api) -> Result<Next, Error> {
        let Some(quota) = api.get(&RESOURCE_QUOTA, key).await? else { return Ok(Next::Await) };
        let mut used = Map::new();
        for (kind, cache) in self.objects.kinds().iter() {
            let counted = api.context().registry.count_usage(&quota, kind).await?;
            if !counted.is_empty() {
                super::count_store_reads(
                    cache.keys_in(quota.namespace().unwrap_or_default()).len(),
                );
            }
            for (name, amount) in counted {
                used.insert(name.clone(), usage::show(&name, amount).into());
            }
        }
        let hard = quota.get("/spec/hard").map(|hard| ("hard", hard.clone()));
        let used = (!used.is_empty()).then(|| ("used", used.into()));
        let status: Value = hard.into_iter().chain(used).collect();
        if quota.get("/status") == Some(&status) {
            return Ok(Next::Await);
        }
        let report = |current: &mut Object| {
            if current.get("/spec") != quota.get("/spec") {
                return Err(Status::modified(&RESOURCE_QUOTA, &key.name));
            }
            current.set("/status", status.clone());
            Ok(())
        };
        api.modify(&RESOURCE_QUOTA, key, Part::Status, report).await?;
        Ok(Next::Await)
    }
}
