//! Keeps a node's certificates valid. A renewal also tells whether the cluster still has this node,
//! whether its version fits, and what the cluster's settings are.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use time::OffsetDateTime;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::masters::Contact;
use crate::components::node::NodeKeys;
use api::Ips;
use host::progress::Progress;
use join::{Credentials, Membership};
use kubelet::{Rotated, ServerTls};

/// How long a start waits for a master before it goes on with what the node has.
const START_TIMEOUT: Duration = Duration::from_secs(2);
/// The same if what it has is damaged.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(20);
/// Between two attempts, and two looks at the clock.
const PAUSE: Duration = Duration::from_secs(2);
/// The pause doubles up to this while new certificates are no better than the old ones.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The renewal of one node's certificates. The serving certificate follows its address.
pub(super) struct Renewal<'a> {
    data_dir: &'a Path,
    name: &'a str,
    node_ip: watch::Receiver<Ips>,
    /// No master has answered since the node started or lost its connection.
    pending: bool,
    /// How often a renewal that was due has failed.
    pub(super) errors: Arc<AtomicU64>,
    pub(super) contact: Arc<Contact>,
}

impl<'a> Renewal<'a> {
    pub(super) fn new(data_dir: &'a Path, name: &'a str, node_ip: watch::Receiver<Ips>) -> Self {
        Self {
            data_dir,
            name,
            node_ip,
            pending: true,
            errors: Arc::default(),
            contact: Arc::default(),
        }
    }

    /// Asks the masters before the components start. The error is a refusal for good.
    pub(super) async fn at_start(&mut self, progress: &mut Progress) -> Result<(), join::Error> {
        let is_damaged = Credentials::read(self.data_dir).is_ok_and(|stored| stored.is_damaged());
        let limit = if is_damaged { REPAIR_TIMEOUT } else { START_TIMEOUT };
        match timeout(limit, self.renew()).await.unwrap_or(Ok(None))? {
            Some(_) => progress.done("certificates", ""),
            None => progress.warn(
                "no master answers; the node starts with its saved certificates and settings",
            ),
        }
        Ok(())
    }

    /// Renews when the certificates are due, when the node has moved, and when `client` is rejected
    /// or reaches nobody.
    /// Returns why the components, which run with `credentials` and `membership`, must restart.
    pub(super) async fn keep(
        &mut self,
        client: &component_client::Client,
        credentials: &Credentials,
        membership: &Membership,
        keys: &NodeKeys,
    ) -> Result<&'static str, join::Error> {
        let mut pause = PAUSE;
        let mut certified = Some(self.address()).filter(|own| credentials.covers(&[*own]));
        loop {
            sleep(pause).await;
            self.pending |= client.was_shut_out();
            self.pending |= self.contact.has_news.swap(false, Ordering::Relaxed);
            let address = self.address();
            self.pending |= certified != Some(address);
            let due = !is_good(credentials);
            if !due {
                pause = PAUSE;
            }
            if !due && !self.pending {
                continue;
            }
            let renewed = match self.renew().await {
                // Between machines that both run, the claim decides.
                Err(join::Error::Duplicate(_)) => None,
                renewed => renewed?,
            };
            let Some(now) = renewed else {
                self.errors.fetch_add(due.into(), Ordering::Relaxed);
                continue;
            };
            if now.settings.differs_for_nodes(&membership.settings)
                || now.pod_cidr != membership.pod_cidr
            {
                return Ok("the cluster's settings have changed");
            }
            // With a clock that is wrong, only the masters can tell that new certificates are better.
            let is_better =
                due && Credentials::read(self.data_dir).is_ok_and(|stored| is_good(&stored));
            if is_better || is_rejected(client).await {
                return Ok("the certificates are renewed");
            }
            if certified != Some(address) {
                match self.replace_serving_certificate(keys) {
                    Ok(()) => certified = Some(address),
                    Err(error) => tasks::retrying!("cannot use the new certificate", error, PAUSE),
                }
            }
            if due {
                logging::warn!("the new certificates look invalid; is this machine's clock right?");
                pause = base::backoff::doubled(pause, PAUSE, PAUSE_MAX);
            }
        }
    }

    fn address(&self) -> IpAddr {
        self.node_ip.borrow().primary()
    }

    fn replace_serving_certificate(&self, keys: &NodeKeys) -> anyhow::Result<()> {
        let Credentials { ca, serving_certificate, .. } = Credentials::read(self.data_dir)?;
        let tls = ServerTls { certificate: serving_certificate, client_ca: ca, ..keys.tls() };
        Rotated::check_tls(&tls).map_err(anyhow::Error::msg)?;
        keys.rotated.set_tls(tls);
        Ok(())
    }

    /// `None` if no master answers.
    async fn renew(&mut self) -> Result<Option<Membership>, join::Error> {
        match join::renew(self.data_dir, self.name, &[self.address()]).await {
            Ok(membership) => {
                self.pending = false;
                Ok(Some(membership))
            }
            Err(refusal) if refusal.is_refusal() => Err(refusal),
            Err(error) => {
                self.contact.lost.notify_one();
                tasks::retrying!("cannot renew the node's certificates", error, PAUSE);
                Ok(None)
            }
        }
    }
}

fn is_good(credentials: &Credentials) -> bool {
    credentials.good_for().contains(&OffsetDateTime::now_utc())
}

/// Whether a master answers that it does not accept the certificate of `client`.
async fn is_rejected(client: &component_client::Client) -> bool {
    client.json(http::Method::GET, "/api", None).await.is_err_and(|status| status.code == 401)
}
