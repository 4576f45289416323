//! The clusters of the kubeconfig. One that is not the first is connected while something uses it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use object_model::Status;
use parking_lot::Mutex;
use tasks::Tasks;
use user_client::{Error, Options};

use crate::upstream::Upstream;

/// How often a cluster that no page or forward uses is looked for, and disconnected.
const IDLE_CHECK: Duration = Duration::from_secs(120);

pub(crate) struct Contexts {
    /// The cluster that the dashboard was started for.
    pub(crate) first: Arc<Upstream>,
    /// `None` if only the first is offered.
    options: Option<Options>,
    connected: Arc<Mutex<BTreeMap<String, Arc<Upstream>>>>,
}

impl Contexts {
    /// A flag that chooses a cluster or a user limits the dashboard to that. Another context would
    /// give a browser rights that the flag withholds.
    pub(crate) async fn connect(options: Options, anonymous: bool) -> Result<Self, Error> {
        let Options { context, cluster, user, token, impersonate, server, .. } = &options;
        let is_chosen = [context, cluster, user, token, impersonate].iter().any(|it| it.is_some());
        let others = !anonymous && !is_chosen && server.is_none();
        let others = others.then(|| Options { namespace: None, ..options.clone() });
        let first = Arc::new(Upstream::connect(options, anonymous).await?);
        Ok(Self { first, options: others, connected: Arc::default() })
    }

    /// The contexts that are offered, as the kubeconfig has them now.
    pub(crate) fn names(&self) -> Vec<String> {
        let file = self.options.as_ref().and_then(|options| options.read().ok().flatten());
        let mut names =
            Vec::from_iter(file.into_iter().flat_map(|it| it.contexts).map(|it| it.name));
        names.push(self.first.context());
        names.sort();
        names.dedup();
        names
    }

    /// The connection for a context, or without a name the first.
    pub(crate) async fn get(
        &self,
        name: Option<&str>,
        tasks: &Tasks,
    ) -> Result<Arc<Upstream>, Error> {
        let Some(name) = name.filter(|name| *name != self.first.context()) else {
            return Ok(Arc::clone(&self.first));
        };
        if let Some(upstream) = self.connected.lock().get(name) {
            return Ok(Arc::clone(upstream));
        }
        let options = self.options.clone().filter(|_| self.names().iter().any(|it| it == name));
        let missing =
            || Status::new(404, "NotFound", format!("the dashboard has no context {name:?}"));
        let options = Options { context: Some(name.to_owned()), ..options.ok_or_else(missing)? };
        let upstream = Upstream::connect(options, false).await?;
        // Another request may have connected meanwhile.
        let mut connected = self.connected.lock();
        let upstream =
            connected.entry(name.to_owned()).or_insert_with(|| self.keep(upstream, tasks));
        Ok(Arc::clone(upstream))
    }

    fn keep(&self, upstream: Upstream, tasks: &Tasks) -> Arc<Upstream> {
        let upstream = Arc::new(upstream);
        let own = Arc::clone(&upstream);
        let connected = Arc::clone(&self.connected);
        tasks.spawn_transient(Box::pin(async move {
            let idle = async {
                loop {
                    tokio::time::sleep(IDLE_CHECK).await;
                    let mut connected = connected.lock();
                    // The map and this task are its only holders.
                    if Arc::strong_count(&own) == 2 {
                        return connected.remove(&own.context());
                    }
                }
            };
            tokio::select! {
                never = own.keep_connected() => match never {},
                _ = idle => {}
            }
        }));
        upstream
    }
}
