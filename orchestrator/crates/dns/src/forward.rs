//! Forwards queries for names outside the cluster to the node's resolvers, with a bounded cache.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use hickory_resolver::TokioResolver;
use hickory_resolver::config::{NameServerConfig, ResolveHosts, ResolverConfig, ResolverOpts};
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::net::{DnsError, NetError};
use hickory_resolver::proto::op::ResponseCode;
use hickory_resolver::proto::rr::{Name, Record, RecordType};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The most forwarded queries in flight; further queries get SERVFAIL.
const IN_FLIGHT: usize = 1000;
/// The number of cached responses, and their longest TTL.
const CACHE_SIZE: u64 = 10_000;
const CACHE_TTL_MAX: Duration = Duration::from_secs(30);
/// The timeout of one attempt; clients give up after five seconds.
const TIMEOUT: Duration = Duration::from_secs(2);
const ATTEMPTS: usize = 1;
/// How often the node's resolver configuration is reread: a laptop changes networks.
const RECHECK: Duration = Duration::from_secs(5);

/// The response of an upstream resolver.
#[derive(Debug, Default)]
pub(super) struct UpstreamResponse {
    pub(super) code: ResponseCode,
    pub(super) answers: Vec<Record>,
    /// The SOA record of a negative response, which lets the client cache it.
    pub(super) authority: Option<Record>,
}

/// Forwards queries to the node's resolvers.
pub(super) struct Forwarder {
    /// Returns the current addresses of the resolvers.
    servers: Box<dyn Fn() -> Vec<SocketAddr> + Send + Sync>,
    in_flight: Arc<Semaphore>,
    current: Mutex<Option<Current>>,
}

/// The resolver configuration as last read.
struct Current {
    servers: Vec<SocketAddr>,
    checked: Instant,
    resolver: Option<Arc<TokioResolver>>,
}

impl Forwarder {
    /// `servers` is called periodically. It must not return this server, or queries would loop.
    pub(super) fn new(servers: impl Fn() -> Vec<SocketAddr> + Send + Sync + 'static) -> Self {
        let in_flight = Arc::new(Semaphore::new(IN_FLIGHT));
        Self { servers: Box::new(servers), in_flight, current: Mutex::default() }
    }

    /// A permit for one more forwarded query; `None` if too many are in flight.
    pub(super) fn try_acquire(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.in_flight).try_acquire_owned().ok()
    }

    /// Resolves a name upstream, within the time that a client would wait.
    pub(super) async fn lookup(&self, name: &Name, kind: RecordType) -> UpstreamResponse {
        let failed =
            UpstreamResponse { code: ResponseCode::ServFail, ..UpstreamResponse::default() };
        let Some(resolver) = self.resolver() else { return failed };
        let mut name = name.clone();
        name.set_fqdn(true);
        match resolver.lookup(name, kind).await {
            Ok(found) => UpstreamResponse {
                answers: found.answers().to_vec(),
                ..UpstreamResponse::default()
            },
            Err(NetError::Dns(DnsError::NoRecordsFound(none))) => UpstreamResponse {
                code: none.response_code,
                answers: Vec::new(),
                authority: none.soa.map(|soa| soa.into_record_of_rdata()),
            },
            Err(NetError::Dns(DnsError::ResponseCode(code))) => {
                UpstreamResponse { code, ..UpstreamResponse::default() }
            }
            Err(error) => {
                logging::debug!(%error, "the node's resolvers do not answer");
                failed
            }
        }
    }

    /// The node's resolvers as they are now; `None` if there are none.
    fn resolver(&self) -> Option<Arc<TokioResolver>> {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(cached) = current.as_ref().filter(|cached| cached.checked.elapsed() < RECHECK) {
            return cached.resolver.clone();
        }
        let servers = (self.servers)();
        let cached = current.take().filter(|cached| cached.servers == servers);
        let resolver = cached.map_or_else(|| build(&servers), |cached| cached.resolver);
        *current = Some(Current { servers, checked: Instant::now(), resolver: resolver.clone() });
        resolver
    }
}

fn build(servers: &[SocketAddr]) -> Option<Arc<TokioResolver>> {
    if servers.is_empty() {
        logging::warn!("this node has no resolvers: only names of the cluster are known");
        return None;
    }
    let server = |at: &SocketAddr| {
        let mut server = NameServerConfig::udp_and_tcp(at.ip());
        server.connections.iter_mut().for_each(|connection| connection.port = at.port());
        server
    };
    let config = ResolverConfig::from_name_servers(servers.iter().map(server).collect());
    let provider = TokioRuntimeProvider::default();
    let mut options = ResolverOpts::default();
    options.timeout = TIMEOUT;
    options.attempts = ATTEMPTS;
    options.cache_size = CACHE_SIZE;
    options.positive_max_ttl = Some(CACHE_TTL_MAX);
    options.negative_max_ttl = Some(CACHE_TTL_MAX);
    options.max_active_requests = IN_FLIGHT;
    options.preserve_intermediates = true;
    // The node's `/etc/hosts` does not apply to pods.
    options.use_hosts_file = ResolveHosts::Never;
    let built = TokioResolver::builder_with_config(config, provider).with_options(options).build();
    built
        .inspect_err(|error| logging::warn!(%error, "cannot ask this node's resolvers"))
        .ok()
        .map(Arc::new)
}
