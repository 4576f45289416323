//! Questions about the rest of the world: asked of the node's own resolvers, with a bounded memory.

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

/// Questions that wait for somebody else at the same time; more are refused.
const IN_FLIGHT: usize = 1000;
/// Answers kept, and for how long at most.
const CACHED: u64 = 10_000;
const CACHED_FOR: Duration = Duration::from_secs(30);
/// One attempt; clients give up after five seconds.
const TIMEOUT: Duration = Duration::from_secs(2);
const ATTEMPTS: usize = 1;
/// How often the node's configuration is looked at: a laptop changes its network.
const RECHECK: Duration = Duration::from_secs(5);

/// What others said.
#[derive(Debug, Default)]
pub(super) struct Told {
    pub(super) code: ResponseCode,
    pub(super) answers: Vec<Record>,
    /// Goes with a "no", so that the client may remember it.
    pub(super) authority: Option<Record>,
}

/// Asks the node's resolvers.
pub(super) struct Forwarder {
    /// Says which these are now.
    servers: Box<dyn Fn() -> Vec<SocketAddr> + Send + Sync>,
    in_flight: Arc<Semaphore>,
    current: Mutex<Option<Current>>,
}

/// The resolvers as they were when last looked at.
struct Current {
    servers: Vec<SocketAddr>,
    checked: Instant,
    resolver: Option<Arc<TokioResolver>>,
}

impl Forwarder {
    /// `servers` is asked now and then. This very server must not be among them: questions would come
    /// back here.
    pub(super) fn new(servers: impl Fn() -> Vec<SocketAddr> + Send + Sync + 'static) -> Self {
        let in_flight = Arc::new(Semaphore::new(IN_FLIGHT));
        Self { servers: Box::new(servers), in_flight, current: Mutex::default() }
    }

    /// A place for one more question; none when too many wait already.
    pub(super) fn place(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.in_flight).try_acquire_owned().ok()
    }

    /// Asks, for as long as a client would wait.
    pub(super) async fn ask(&self, name: &Name, kind: RecordType) -> Told {
        let failed = Told { code: ResponseCode::ServFail, ..Told::default() };
        let Some(resolver) = self.resolver() else { return failed };
        let mut name = name.clone();
        name.set_fqdn(true);
        match resolver.lookup(name, kind).await {
            Ok(found) => Told { answers: found.answers().to_vec(), ..Told::default() },
            Err(NetError::Dns(DnsError::NoRecordsFound(none))) => Told {
                code: none.response_code,
                answers: Vec::new(),
                authority: none.soa.map(|soa| soa.into_record_of_rdata()),
            },
            Err(NetError::Dns(DnsError::ResponseCode(code))) => Told { code, ..Told::default() },
            Err(error) => {
                logging::debug!(%error, "the node's resolvers do not answer");
                failed
            }
        }
    }

    /// The node's resolvers as they are now; `None` if there are none.
    fn resolver(&self) -> Option<Arc<TokioResolver>> {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = current.as_ref().filter(|known| known.checked.elapsed() < RECHECK) {
            return known.resolver.clone();
        }
        let servers = (self.servers)();
        let known = current.take().filter(|known| known.servers == servers);
        let resolver = known.map_or_else(|| build(&servers), |known| known.resolver);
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
    options.cache_size = CACHED;
    options.positive_max_ttl = Some(CACHED_FOR);
    options.negative_max_ttl = Some(CACHED_FOR);
    options.max_active_requests = IN_FLIGHT;
    options.preserve_intermediates = true;
    // What the node calls itself and others in its own file is not for pods.
    options.use_hosts_file = ResolveHosts::Never;
    let built = TokioResolver::builder_with_config(config, provider).with_options(options).build();
    built
        .inspect_err(|error| logging::warn!(%error, "cannot ask this node's resolvers"))
        .ok()
        .map(Arc::new)
}
