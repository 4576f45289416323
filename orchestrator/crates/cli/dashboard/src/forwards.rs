//! Ports of this machine whose connections go to a pod, until they are stopped or the dashboard ends.
//!
//! A connection carries no key, and would have the kubeconfig's rights. So a forward listens on
//! loopback, and serves only the sockets of our own user.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use object_model::Object;
use parking_lot::Mutex;
use serde_json::{Value, json};
use streams::local::Peer;
use tasks::Tasks;
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::{CancellationToken, DropGuard};
use user_client::{JSON, pods, port_forward};

use crate::routes::api_path;
use crate::upstream::{Link, Upstream};

const FORWARDS_MAX: usize = 16;
/// Of one forward. Each takes two descriptors.
const CONNECTIONS_MAX: usize = 32;

/// By their local ports. Dropping a guard closes the listener and its connections.
#[derive(Default)]
pub(crate) struct Forwards(Mutex<BTreeMap<u16, (Arc<Forward>, DropGuard)>>);

struct Forward {
    upstream: Arc<Upstream>,
    /// The path of a pod, a workload or a Service.
    target: String,
    /// A number or a name.
    port: String,
    address: SocketAddr,
    route: Mutex<Route>,
    /// Why the last connection failed.
    failure: Mutex<Option<String>>,
}

/// Where connections go at present.
struct Route {
    /// `Service shop/web`.
    title: String,
    pod: String,
    path: String,
}

impl Forwards {
    /// Starts `{path, port, local}`. Without `local` it takes any free port.
    pub(crate) async fn start(
        &self,
        upstream: Arc<Upstream>,
        request: &Value,
        tasks: &Tasks,
    ) -> Result<Value> {
        let target = api_path(request["path"].as_str().unwrap_or_default())
            .map_err(user_client::Error::from)?;
        let port = request["port"].as_str().filter(|port| !port.contains(':'));
        let target = target.to_string();
        let port = port.context("name one port")?.to_owned();
        let local: Option<u16> = serde_json::from_value(request["local"].clone())
            .context("the local port is not valid")?;
        let route = Mutex::new(Route::find(&upstream.link(), &target, &port).await?);
        let wanted = SocketAddr::from((Ipv4Addr::LOCALHOST, local.unwrap_or(0)));
        let listener = TcpListener::bind(wanted)
            .await
            .with_context(|| format!("cannot listen on {wanted}"))?;
        let address = listener.local_addr()?;
        let mut all = self.0.lock();
        ensure!(
            all.len() < FORWARDS_MAX,
            "the dashboard forwards at most {FORWARDS_MAX} ports: stop one"
        );
        let forward =
            Arc::new(Forward { upstream, target, port, address, route, failure: Mutex::default() });
        let stop = CancellationToken::new();
        all.insert(address.port(), (Arc::clone(&forward), stop.clone().drop_guard()));
        let description = forward.describe();
        tasks.spawn_transient(Box::pin(async move {
            let accept = |stream, client| Arc::clone(&forward).serve(stream, client);
            stop.run_until_cancelled(base::accept::serve(&listener, CONNECTIONS_MAX, accept)).await;
        }));
        Ok(description)
    }

    pub(crate) fn list(&self) -> Value {
        self.0.lock().values().map(|(forward, _)| forward.describe()).collect()
    }

    /// Stops `{local}`, if it still runs.
    pub(crate) fn stop(&self, request: &Value) {
        self.0.lock().retain(|port, _| request["local"] != *port);
    }
}

impl Forward {
    fn describe(&self) -> Value {
        let Route { title, pod, .. } = &*self.route.lock();
        json!({
            "local": self.address.port(), "context": self.upstream.context(), "target": title,
            "port": self.port, "pod": pod, "failure": *self.failure.lock(),
        })
    }

    async fn serve(self: Arc<Self>, stream: TcpStream, client: SocketAddr) {
        if let Err(error) = self.relay(stream, client).await {
            *self.failure.lock() = Some(format!("{error:#}"));
        }
    }

    async fn relay(&self, stream: TcpStream, client: SocketAddr) -> Result<()> {
        let peer = Peer { client, server: self.address };
        ensure!(
            peer.is_our_user(),
            "refused a connection that does not come from the user who runs the dashboard"
        );
        let link = self.upstream.link();
        let path = self.route.lock().path.clone();
        let connection = match link.unless_lost(link.client.websocket(&path)).await {
            Ok(connection) => connection,
            // A roll-out may have replaced the pod.
            Err(_) => {
                let route = Route::find(&link, &self.target, &self.port).await?;
                let path = route.path.clone();
                *self.route.lock() = route;
                link.unless_lost(link.client.websocket(&path)).await?
            }
        };
        *self.failure.lock() = None;
        link.unless_lost(async { Ok(port_forward::relay(stream, connection).await) }).await?
    }
}

impl Route {
    async fn find(link: &Link, target: &str, port: &str) -> Result<Self> {
        let object = link.unless_lost(link.client.get(target, JSON)).await?;
        let object = Object::from_value(object).context("the server sent no object")?;
        let title = format!("{} {}", object.kind(), object.key());
        let pod = if object.kind() == "Pod" {
            object.clone()
        } else {
            let selector =
                pods::selector(&object).with_context(|| format!("{title} selects no pods"))?;
            let best = pods::best(&link.client, object.namespace().unwrap_or_default(), &selector);
            link.unless_lost(best).await?.with_context(|| format!("{title} has no pod"))?.0
        };
        let service = Some(&object).filter(|object| object.kind() == "Service");
        let (_, remote) = port_forward::resolve(port, &pod, service)?;
        Ok(Self { title, pod: pod.name().to_owned(), path: port_forward::path(&pod, remote)? })
    }
}
