//! Keeps the host as pods need it: bridge, routes, forwarding and firewall.
//!
//! A sync reads what is there and changes only what is wrong, so the notifications of its own
//! changes cause one more sync and no further one.

use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use crate::monitor::Monitor;
use crate::ruleset::Traffic;
use crate::{Network, NetworkError, blocking, bridge, firewall, forwarding};

/// Changes come in bursts, as when a firewall is reloaded; a sync waits this long for the rest.
const SETTLE: Duration = Duration::from_millis(250);
/// How often a failed sync is repeated, and iptables-legacy is read, which notifies nobody.
const RECHECK: Duration = Duration::from_secs(10);

impl Network {
    /// Repairs the pod network whenever the host's links, routes or firewall change. Never returns.
    #[tasks::boxed]
    pub async fn maintain(&self) -> ! {
        let plugins = async {
            match (&self.cni, &self.chain) {
                (Some(cni), _) => cni.maintain(&self.problem).await,
                (None, Some(chain)) => chain.maintain().await,
                (None, None) => std::future::pending().await,
            }
        };
        tokio::select! {
            never = self.keep_host() => never,
            never = plugins => never,
        }
    }

    async fn keep_host(&self) -> ! {
        let mut problems = Vec::new();
        loop {
            let Err(error) = self.follow_host(&mut problems).await;
            tasks::retrying!("cannot watch the host's network", error, RECHECK);
            sleep(RECHECK).await;
        }
    }

    async fn follow_host(&self, logged: &mut Vec<String>) -> io::Result<!> {
        let families = self.config.families();
        let mut monitor = Monitor::open(families)?;
        let mut recheck = interval(RECHECK);
        recheck.set_missed_tick_behavior(MissedTickBehavior::Delay);
        recheck.reset();
        loop {
            let problems = self.sync().await.unwrap_or_else(|error| {
                tasks::health::problem("cannot set up the node's network", &error, RECHECK);
                vec![error.to_string()]
            });
            for problem in problems.iter().filter(|problem| !logged.contains(problem)) {
                logging::warn!("{problem}");
            }
            *logged = problems;
            loop {
                tokio::select! {
                    changed = monitor.changed() => break changed?,
                    _ = recheck.tick() => {
                        if !logged.is_empty() || families.iter().any(firewall::has_legacy) {
                            break;
                        }
                    }
                }
            }
            let _ = timeout(SETTLE, async { while monitor.changed().await.is_ok() {} }).await;
        }
    }

    /// One sync. Returns what is wrong with the firewall, which does not keep the node from starting.
    pub(crate) async fn sync(&self) -> Result<Vec<String>, NetworkError> {
        let allowed = !self.config.no_firewall_rules;
        let families = self.config.families();
        let mut problems = match self.cni {
            Some(_) => forwarding_problem(families.iter().try_for_each(forwarding::enable_all)),
            None => self.sync_bridge(allowed).await?,
        };
        if self.config.mesh.is_some() {
            let open = move || {
                firewall::has_marks().then(|| firewall::open(Traffic::Marked, families, allowed))
            };
            problems.extend(blocking(move || Ok(open().unwrap_or_default())).await?);
        }
        Ok(problems)
    }

    async fn sync_bridge(&self, allowed: bool) -> Result<Vec<String>, NetworkError> {
        let mesh = self.config.mesh.as_ref().map(|mesh| self.present(mesh));
        let host = bridge::ensure(&self.config, &self.pool, mesh.as_ref()).await?;
        self.mtu.store(self.config.mtu.unwrap_or(host.mtu), Ordering::Relaxed);
        let bridge = self.config.bridge.clone();
        let families = self.config.families();
        let folder = self.folder.clone();
        blocking(move || {
            let problems = firewall::open(Traffic::Bridge(&bridge), families, allowed);
            let enabled = forwarding::enable(&bridge, families, &host.links, &folder);
            Ok([problems, forwarding_problem(enabled)].concat())
        })
        .await
    }
}

fn forwarding_problem(enabled: io::Result<()>) -> Vec<String> {
    Vec::from_iter(enabled.err().map(|error| format!("cannot turn on forwarding: {error}")))
}
