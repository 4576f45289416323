//! Keeps the ServiceAccount `default` and the ConfigMap `kube-root-ca.crt` in every namespace. They
//! are restored if deleted or edited, except in a terminating namespace.

use serde_json::json;

use crate::Config;
use crate::enqueue::enqueue_object;
use api::kinds::{CONFIG_MAP, SERVICE_ACCOUNT};
use api::{Key, Kind, Object};
use controller_runtime::view::{Meta, Namespace};
use controller_runtime::{Cache, Controller, Error, Next, WorkQueue};
use master_runtime::{Api, Context};
use registry::Subresource;

const ACCOUNT: &str = "default";
const ROOT_CA: &str = "kube-root-ca.crt";

/// Upstream's service account controller and root CA publisher in one.
pub(super) struct NamespaceDefaultsController {
    namespaces: Cache<Namespace>,
    config: Config,
}

impl NamespaceDefaultsController {
    pub(super) fn new(context: &Context, config: Config) -> (Self, WorkQueue<Key>) {
        let work = WorkQueue::default();
        let namespaces: Cache<Namespace> = context.caches.get();
        namespaces.subscribe(enqueue_object(&work));
        let watched: [(&'static Kind, &str); 2] =
            [(&SERVICE_ACCOUNT, ACCOUNT), (&CONFIG_MAP, ROOT_CA)];
        for (kind, name) in watched {
            let queue = work.clone();
            context.caches.any(kind).subscribe_meta(Box::new(move |old, _new| {
                // Ignore creations: only this controller creates these objects.
                if let Some(meta) = old.filter(|meta: &&Meta| meta.name == name) {
                    queue.add(Key::cluster(&meta.namespace));
                }
            }));
        }
        (Self { namespaces, config }, work)
    }
}

impl Controller<Api> for NamespaceDefaultsController {
    type Key = Key;
    const NAME: &'static str = "namespace-defaults-controller";

    fn keys(&self) -> Vec<Key> {
        self.namespaces.keys()
    }

    async fn reconcile(&self, key: &Key, api: &Api) -> Result<Next, Error> {
        let ending = |namespace: &Namespace| namespace.meta.is_deleting();
        if self.namespaces.get(key).is_none_or(|namespace| ending(&namespace)) {
            return Ok(Next::Await);
        }
        // A quota may refuse either.
        let account = ensure_account(&Key::namespaced(&key.name, ACCOUNT), api).await;
        self.publish_root_ca(&Key::namespaced(&key.name, ROOT_CA), api).await?;
        account.map(|()| Next::Await)
    }
}

async fn ensure_account(key: &Key, api: &Api) -> Result<(), Error> {
    if api.get(&SERVICE_ACCOUNT, key).await?.is_none() {
        api.create(&SERVICE_ACCOUNT, Object::new(&SERVICE_ACCOUNT, key).into_value()).await?;
    }
    Ok(())
}

impl NamespaceDefaultsController {
    async fn publish_root_ca(&self, key: &Key, api: &Api) -> Result<(), Error> {
        let fill = |map: &mut Object| {
            map.set("/data", json!({"ca.crt": self.config.authority().root_ca}));
            if map.annotation(DESCRIBED).is_none_or(str::is_empty) {
                map.set_annotation(DESCRIBED, DESCRIPTION);
            }
            Ok(())
        };
        match api.modify(&CONFIG_MAP, key, Subresource::Main, fill).await {
            Err(Error::Refused(status)) if status.is_not_found() => {
                let mut map = Object::new(&CONFIG_MAP, key);
                fill(&mut map)?;
                api.create(&CONFIG_MAP, map.into_value()).await.map(drop)
            }
            done => done.map(drop),
        }
    }
}

const DESCRIBED: &str = "kubernetes.io/description";
const DESCRIPTION: &str = "Contains a CA bundle that can be used to verify the kube-apiserver when \
using internal endpoints such as the internal service IP or kubernetes.default.svc. No other usage \
is guaranteed across distributions of Kubernetes clusters.";
