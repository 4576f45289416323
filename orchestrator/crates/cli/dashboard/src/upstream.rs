//! The connection to the API server, which moves to another master when that one is lost.

use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::select_ok;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use user_client::{Client, Error, JSON, Options};

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// When a probe is this late, the other masters are asked too.
const PROBE_LATE: Duration = Duration::from_secs(2);
const PROBE_TIMEOUT: Duration = Duration::from_secs(8);
/// The list of masters is read again after so many probes.
const PROBES_PER_LIST: u64 = 15;
const MASTERS: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes";
const MASTERS_MAX: usize = 9;

#[derive(Clone)]
pub(crate) struct Link {
    pub(crate) client: Client,
    /// A watch on a machine that has lost power would be silent for ever. This ends it.
    lost: CancellationToken,
}

impl Link {
    fn new(client: Client) -> Self {
        Self { client, lost: CancellationToken::new() }
    }

    /// The result of `work`, or an error as soon as the server is known to be lost.
    pub(crate) async fn unless_lost<T>(
        &self,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let done = self.lost.run_until_cancelled(work).await;
        done.unwrap_or_else(|| Err(silent(&self.client)))
    }
}

pub(crate) struct Upstream {
    options: Options,
    /// Whether the kubeconfig's credentials stay unused.
    anonymous: bool,
    link: Mutex<Link>,
    /// For the commands that pages advise.
    pub(crate) selection: advice::Selection,
}

impl Upstream {
    /// Fails if the cluster does not answer.
    pub(crate) async fn connect(mut options: Options, anonymous: bool) -> Result<Self, Error> {
        let client = client(&options, anonymous, None).await?;
        probe(&client).await?;

        // Users who log in with a token have kubeconfigs of their own.
        let selection = if anonymous {
            advice::Selection::unknown()
        } else {
            let file = options.read().ok().flatten();
            Options { namespace: None, ..options.clone() }.selection(file.as_ref())
        };

        // A reconnection must not follow the kubeconfig to another current context.
        options.context = Some(client.context().to_owned());
        Ok(Self { options, anonymous, link: Mutex::new(Link::new(client)), selection })
    }

    pub(crate) fn link(&self) -> Link {
        self.link.lock().clone()
    }

    pub(crate) fn context(&self) -> String {
        self.link.lock().client.context().to_owned()
    }

    pub(crate) async fn keep_connected(&self) -> ! {
        let mut masters = Vec::new();
        let mut probes = 0;
        loop {
            let client = self.link().client;
            if probes % PROBES_PER_LIST == 0 && !self.anonymous {
                masters = list_masters(&client).await.unwrap_or(masters);
            }
            if let Some(next) = self.replacement(&client, &masters).await {
                let mut link = self.link.lock();
                std::mem::replace(&mut *link, Link::new(next)).lost.cancel();
            }
            probes += 1;
            sleep(PROBE_INTERVAL).await;
        }
    }

    /// The client to go on with, unless the connections of `present` are well.
    async fn replacement(&self, present: &Client, masters: &[http::Uri]) -> Option<Client> {
        let now = jiff::Timestamp::now().as_second();
        let has_expired = present.kube().valid_until().is_some_and(|end| end.as_second() < now);
        let answer = probe(present).boxed().shared();
        if !has_expired && matches!(timeout(PROBE_LATE, answer.clone()).await, Ok(Ok(true))) {
            return None;
        }
        let recovers = async {
            if has_expired || !matches!(answer.clone().await, Ok(true)) {
                std::future::pending::<()>().await;
            }
        };
        // The kubeconfig is read again: it may have a new address or certificate by now.
        let candidates = std::iter::once(None).chain(masters.iter().map(Some));
        let candidates = Vec::from_iter(candidates.map(|master| self.ready(master).boxed()));
        let found = tokio::select! {
            biased;
            () = recovers => return None,
            found = select_ok(candidates) => found,
        };
        match found {
            Ok((client, _)) => Some(client),
            Err(_) => answer.await.is_err().then(|| present.clone()),
        }
    }

    async fn ready(&self, master: Option<&http::Uri>) -> Result<Client, Error> {
        let client = client(&self.options, self.anonymous, master).await?;
        if probe(&client).await? { Ok(client) } else { Err(silent(&client)) }
    }
}

/// A client of the kubeconfig's server, or of another master of that cluster.
async fn client(
    options: &Options,
    anonymous: bool,
    master: Option<&http::Uri>,
) -> Result<Client, Error> {
    let (mut config, context) = Client::settings(options).await?;
    if anonymous {
        config.auth_info = kube::config::AuthInfo::default();
    }
    if let Some(master) = master {
        // Credentials go only to a server that the cluster's own CA vouches for.
        if config.accept_invalid_certs || config.root_cert.is_none() {
            return Err(Error::Other("the kubeconfig names no certificate authority".to_owned()));
        }
        config.cluster_url = master.clone();
        config.tls_server_name = Some("kubernetes".to_owned());
    }
    config.connect_timeout = Some(PROBE_TIMEOUT);
    Client::new(config, context)
}

/// Whether the server is ready; an error if it does not answer.
async fn probe(client: &Client) -> Result<bool, Error> {
    let request = http::Request::get("/readyz").body(Bytes::new()).expect("the path is valid");
    let answer = async {
        let (head, body) = client.send(request).await?.into_parts();
        client.collect(body).await.map(|_| !head.status.is_server_error())
    };
    timeout(PROBE_TIMEOUT, answer).await.unwrap_or_else(|_| Err(silent(client)))
}

/// `None` also if the user may not read them.
async fn list_masters(client: &Client) -> Option<Vec<http::Uri>> {
    let slice = timeout(PROBE_LATE, client.get(MASTERS, JSON)).await.ok()?.ok()?;
    let port = u16::try_from(slice["ports"][0]["port"].as_u64()?).ok()?;
    let masters = slice["endpoints"].as_array()?.iter().filter_map(|endpoint| {
        let address = endpoint["addresses"][0].as_str()?.parse().ok()?;
        format!("https://{}", std::net::SocketAddr::new(address, port)).parse().ok()
    });
    Some(masters.take(MASTERS_MAX).collect())
}

fn silent(client: &Client) -> Error {
    Error::Unreachable { server: client.server(), cause: "it does not answer".to_owned() }
}
