//! Reconciles a master's flags with the settings of its cluster, which are in the store.
//!
//! | setting | on a cluster of one | with more machines |
//! |---|---|---|
//! | ranges, domain, `--no-network` | follows the flags | a flag that contradicts is refused |
//! | `--pod-network`, `--vxlan-port` | follows the flags | follows those of the first master |
//! | `--tls-san` | follows the flags | every master adds to it |
//! | `--api-vip` | stays until a flag changes it | may be set and unset; another is refused |
//!
//! Names and the shared address take effect on every master while it runs ([`Follower`]).

use std::convert::Infallible;
use std::fmt::Display;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::ensure;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::start::Setup;
use crate::components::pem;
use apiserver::Pem;
use flags::config::Config;
use flags::{ResolverFlags, Up};
use host::addresses;
use host::ranges::Ranges;
use join::version::{self, Version};
use join::{Membership, Settings, Transport};
use pki::{Names, Pki, Role};
use registry::key;
use store_client::{Range, Store};

const RETRY: Duration = Duration::from_secs(1);

/// This master's role, which decides whether its flags may replace the stored settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MasterRole {
    /// It is the only machine.
    Alone,
    /// It began the cluster, and others have joined.
    First,
    Joined,
}

/// Claims the store, checks and records this master's version, and brings the stored settings up
/// to date with its flags. `ranges` are those that it has taken on its machine.
pub(super) async fn resolve(
    store: &Store,
    config: &Config,
    ranges: Ranges,
) -> anyhow::Result<Settings> {
    registry::claim(store).await?;
    version::admit_master(store, &config.node_name, &Version::current()).await?;
    let role = role(store, config).await?;
    Settings::update(store, |stored| merge(stored, &config.flags, ranges, role)).await
}

async fn role(store: &Store, config: &Config) -> anyhow::Result<MasterRole> {
    if Membership::read(&config.data_dir)?.is_some_and(|known| known.joined_at.is_some()) {
        return Ok(MasterRole::Joined);
    }
    let machines = Range { limit: 2, keys_only: true, ..Range::prefix(key::MACHINES) };
    let has_others = match &store.range(&machines).await?.entries[..] {
        [] => false,
        // The only machine of an embedded store is this one, if under a former name.
        [only] => {
            !config.has_embedded_store() && only.key != key::master_binding(&config.node_name)
        }
        _ => true,
    };
    Ok(if has_others { MasterRole::First } else { MasterRole::Alone })
}

/// The names and addresses that the settings add to the certificate of every API server.
pub(super) fn api_names(settings: &Settings) -> Vec<String> {
    let service = format!("kubernetes.default.svc.{}", settings.domain);
    let vip = settings.api_vip.map(|address| address.to_string());
    settings.tls_sans.iter().cloned().chain([service]).chain(vip).collect()
}

/// Follows the settings in the store, and issues the API server's certificate for new names.
pub(super) struct Follower {
    store: Store,
    pki_dir: PathBuf,
    names: Names,
    pub(super) settings: watch::Sender<Settings>,
    pub(super) identity: watch::Sender<Pem>,
}

impl Follower {
    pub(super) fn new(setup: &Setup<'_>, store: Store) -> anyhow::Result<Self> {
        let Setup { config, ranges, membership, pki, .. } = *setup;
        let mut names =
            addresses::names(&host::name()?, &config.node_name, ranges, config.api.ip())?;
        names.addresses.push(setup.advertise.ip());
        Ok(Self {
            store,
            pki_dir: config.data_dir.join("pki"),
            names,
            settings: watch::Sender::new(membership.settings.clone()),
            identity: watch::Sender::new(pem(pki.identity(Role::Apiserver)?)),
        })
    }

    pub(super) async fn run(self, stop: CancellationToken) -> Result<(), Infallible> {
        while let Some(followed) = stop.run_until_cancelled(self.follow_one_change()).await {
            if let Err(error) = followed {
                logging::warn!("cannot follow the cluster's settings: {error:#}");
                stop.run_until_cancelled(tokio::time::sleep(RETRY)).await;
            }
        }
        Ok(())
    }

    async fn follow_one_change(&self) -> anyhow::Result<()> {
        let known = self.settings.borrow().clone();
        let new = known.changed(&self.store).await?;
        let now = time::OffsetDateTime::now_utc();
        let pki = Pki::open(&self.pki_dir, &self.names, &api_names(&new), now)?;
        self.identity.send_replace(pem(pki.identity(Role::Apiserver)?));
        self.settings.send_replace(new);
        Ok(())
    }
}

fn merge(
    stored: Option<&Settings>,
    flags: &Up,
    ranges: Ranges,
    role: MasterRole,
) -> anyhow::Result<Settings> {
    let mut new = Settings {
        cluster_cidr: ranges.cluster,
        service_cidr: ranges.service,
        domain: flags.node.network.resolver.cluster_domain().to_owned(),
        tls_sans: flags.api.tls_san.clone(),
        api_vip: flags.vip.requested(stored.and_then(|stored| stored.api_vip)),
        transport: flags.transport.requested(stored.map(|stored| stored.transport)),
    };
    if let Some(stored) = stored.filter(|_| role != MasterRole::Alone) {
        // The default cannot be told from a flag that is left out.
        if new.domain == ResolverFlags::default().cluster_domain() {
            new.domain.clone_from(&stored.domain);
        }
        check(&new, stored, role)?;
        new.tls_sans.extend_from_slice(&stored.tls_sans);
    }
    new.tls_sans.sort();
    new.tls_sans.dedup();
    if let Some(vip) = new.api_vip {
        ensure!(
            !new.cluster_cidr.contains(vip) && !new.service_cidr.contains(vip),
            "--api-vip {vip} is in the range of pods or Services; choose a free address of the \
             masters' own network"
        );
    }
    Ok(new)
}

/// Refuses what other machines could not follow.
fn check(new: &Settings, stored: &Settings, role: MasterRole) -> anyhow::Result<()> {
    agree("--cluster-cidr", new.cluster_cidr, stored.cluster_cidr)?;
    agree("--service-cidr", new.service_cidr, stored.service_cidr)?;
    agree("--cluster-domain", &new.domain, &stored.domain)?;
    if let (Some(new), Some(stored)) = (new.api_vip, stored.api_vip) {
        ensure!(
            new == stored,
            "this master has --api-vip {new}, and the cluster {stored}; leave the flag out, or \
             start once with `--api-vip none` to give up {stored}"
        );
    }
    let [new, stored] = [new.transport, stored.transport];
    ensure!(
        new == stored || (role == MasterRole::First && ![new, stored].contains(&Transport::Cni)),
        "this master has {}, and the cluster {}; leave the flag out",
        as_flags(new),
        as_flags(stored)
    );
    Ok(())
}

fn agree<T: PartialEq + Display>(flag: &str, own: T, cluster: T) -> anyhow::Result<()> {
    ensure!(
        own == cluster,
        "this master has {flag} {own}, and the cluster {cluster}, which cannot change while it has \
         other machines; start it with {flag} {cluster}"
    );
    Ok(())
}

fn as_flags(transport: Transport) -> String {
    match transport {
        Transport::Vxlan { port, .. } => format!("--pod-network vxlan --vxlan-port {port}"),
        Transport::Direct => "--pod-network direct".to_owned(),
        Transport::Cni => "--no-network".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[derive(clap::Parser)]
    struct Line {
        #[command(flatten)]
        flags: Up,
    }

    fn start(stored: Option<&Settings>, flags: &str, role: MasterRole) -> Result<Settings, String> {
        let line = Line::parse_from(["up"].into_iter().chain(flags.split_whitespace()));
        merge(stored, &line.flags, Ranges::default(), role).map_err(|error| error.to_string())
    }

    fn first() -> Settings {
        let flags = "--cluster-domain one.test --tls-san b.test --api-vip 192.0.2.9";
        start(None, flags, MasterRole::Alone).expect("nothing contradicts")
    }

    #[test]
    fn a_cluster_of_one_follows_its_flags() {
        let first = first();
        let domain = "cluster.local".to_owned();
        let expected = Settings { domain, tls_sans: vec!["a.test".into()], ..first.clone() };
        assert_eq!(start(Some(&first), "--tls-san a.test", MasterRole::Alone), Ok(expected));
    }

    #[test]
    fn a_further_master_needs_no_flag_and_may_add_names() {
        let first = first();
        assert_eq!(start(Some(&first), "", MasterRole::Joined).as_ref(), Ok(&first));
        let added =
            start(Some(&first), "--tls-san a.test", MasterRole::Joined).expect("no conflict");
        let names = ["a.test", "b.test", "kubernetes.default.svc.one.test", "192.0.2.9"];
        assert_eq!(api_names(&added), names);
        let unset = start(Some(&first), "--api-vip none", MasterRole::Joined).expect("no conflict");
        assert_eq!(unset.api_vip, None);
    }

    #[test]
    fn a_contradiction_is_refused_with_both_values() {
        let moved = Settings { service_cidr: "10.8.0.0/16".parse().expect("a range"), ..first() };
        for (stored, flags, values) in [
            (first(), "--cluster-domain two.test", ["two.test", "one.test"]),
            (first(), "--api-vip 192.0.2.8", ["192.0.2.8", "192.0.2.9"]),
            (moved, "", ["10.96.0.0/12", "--service-cidr 10.8.0.0/16"]),
        ] {
            let refusal = start(Some(&stored), flags, MasterRole::First).expect_err("a conflict");
            assert!(values.iter().all(|value| refusal.contains(value)), "{refusal}");
        }
    }
}
