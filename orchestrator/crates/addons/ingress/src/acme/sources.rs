//! Reads [`Source`]s. The caches have only the metadata of most of these kinds, so an object is read
//! from the store when it is first needed, and again after it has changed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::kinds::CUSTOM_RESOURCE_DEFINITION;
use api::{Key, Kind, Kinds};
use controller_runtime::view::ObjectRef;
use controller_runtime::{Api, Error, WorkQueue};
use master_runtime::{Context, MetadataInformers};
use parking_lot::Mutex;

use crate::acme::source::{CERT_MANAGER, GATEWAY_API, Role, Source};

/// A definition that the API server refuses never becomes a kind.
const KINDS_TIMEOUT: Duration = Duration::from_secs(30);

/// The objects that have been read, by the name of the kind and the key.
type Memo = Mutex<BTreeMap<(String, Key), Arc<Source>>>;

pub(crate) struct Sources {
    informers: Arc<MetadataInformers>,
    memo: Arc<Memo>,
}

pub(crate) fn role(kind: &Kind) -> Option<Role> {
    Role::of(&kind.group, &kind.kind)
}

/// Just after a start the catalog lacks the custom kinds, and their objects would seem to be gone.
pub(crate) async fn wait_for_kinds(context: &Context) {
    let definitions = context.caches.any(&CUSTOM_RESOURCE_DEFINITION);
    definitions.synced().await;
    let mut names = definitions.keys();
    names.retain(|key| key.name.ends_with(GATEWAY_API) || key.name.ends_with(CERT_MANAGER));
    let has_all = |kinds: &Arc<Kinds>| {
        let served = Vec::from_iter(kinds.iter().map(|it| format!("{}.{}", it.plural, it.group)));
        names.iter().all(|key| served.contains(&key.name))
    };

    let mut catalog = context.registry.catalog().follow();
    let _ = tokio::time::timeout(KINDS_TIMEOUT, catalog.wait_for(has_all)).await;
}

impl Sources {
    /// Queues each namespace whose requests may have changed.
    pub(crate) fn follow(context: &Context, work: WorkQueue<String>) -> Self {
        let memo = Arc::<Memo>::default();
        let shared = Arc::clone(&memo);
        let filter = |kind: &Kind| role(kind).is_some();
        let informers = MetadataInformers::follow(context, filter, move |all, kind, old, new| {
            let Some(meta) = new.or(old) else { return };
            shared.lock().remove(&(kind.kind.clone(), meta.key()));
            match role(kind) {
                Some(Role::IngressClass | Role::GatewayClass) => {
                    namespaces(all).into_iter().for_each(|namespace| work.add(namespace));
                }
                None => {}
                Some(_) => work.add(meta.namespace.clone()),
            }
        });
        Self { informers, memo }
    }

    /// The namespaces with an object that can ask for a certificate.
    pub(crate) fn namespaces(&self) -> Vec<String> {
        namespaces(&self.informers)
    }

    pub(crate) fn has_cert_manager(&self) -> bool {
        self.informers.kinds().keys().any(|kind| role(kind) == Some(Role::Certificate))
    }

    /// `None` if its kind is no longer served.
    pub(crate) fn reference(&self, source: &Source) -> Option<ObjectRef> {
        let kind = self.informers.kinds().keys().find(|kind| kind.kind == source.kind)?.clone();
        let Source { key, uid, revision, .. } = source;
        Some(ObjectRef { kind, key: key.clone(), uid: uid.clone(), revision: *revision })
    }

    /// The objects with these roles, of one namespace or of all.
    pub(crate) async fn list(
        &self,
        roles: &[Role],
        namespace: Option<&str>,
        api: &Api,
    ) -> Result<Vec<Arc<Source>>, Error> {
        let mut sources = Vec::new();
        for (kind, cache) in self.informers.kinds().iter() {
            let Some(role) = role(kind).filter(|role| roles.contains(role)) else { continue };
            cache.synced().await;
            for key in namespace.map_or_else(|| cache.keys(), |name| cache.keys_in(name)) {
                let name = (kind.kind.clone(), key);
                let known = self.memo.lock().get(&name).cloned();
                let is_current =
                    |it: &Arc<Source>| cache.has(&name.1, &|meta| meta.revision <= it.revision);
                if let Some(source) = known.filter(is_current) {
                    sources.push(source);
                } else if let Some(object) = api.get(kind, &name.1).await? {
                    let source = Arc::new(Source::new(role, &object));
                    self.memo.lock().insert(name, Arc::clone(&source));
                    sources.push(source);
                }
            }
        }
        Ok(sources)
    }
}

fn namespaces(informers: &MetadataInformers) -> Vec<String> {
    let kinds = informers.kinds();
    let kinds = kinds.iter().filter(|(kind, _)| role(kind).is_some_and(Role::terminates_tls));
    let mut all =
        Vec::from_iter(kinds.flat_map(|(_, cache)| cache.keys()).filter_map(|key| key.namespace));
    all.dedup();
    all
}
