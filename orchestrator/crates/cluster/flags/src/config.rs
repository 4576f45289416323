//! The configuration of `up`, validated before a file or a port is touched.

use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::{Context as _, bail, ensure};

use crate::{Store, StoreFlags, Up};
use api::IpFamily;
use api::ip::PerFamily;
use host::ranges::{Ranges, RequestedRanges};
use host::{absolute, node_name};
use images::Sources;
use images::registry::Registries;
use join::Membership;

/// The end of an error that begins with a feature.
pub const NEEDS_HOST_NETWORK: &str =
    "is not supported in a cluster that runs without root, or with --name";

/// The flags of `up`, all valid, and what follows from them.
#[derive(Debug, Clone)]
pub struct Config {
    pub flags: Up,
    /// An absolute path.
    pub data_dir: PathBuf,
    pub store: StoreConfig,
    /// Where images are pulled from.
    pub images: Sources,
    /// The name for certificates, node or not.
    pub node_name: String,
    /// Where the API server listens.
    pub api: SocketAddr,
    pub ranges: RequestedRanges,
}

/// Which store is used.
#[derive(Debug, Clone)]
pub enum StoreConfig {
    /// One in this process.
    Embedded(StoreListen),
    /// One that runs elsewhere.
    Remote(Store),
}

/// Where the embedded store listens for etcd's clients.
#[derive(Debug, Clone)]
pub struct StoreListen {
    pub url: String,
    pub address: SocketAddr,
    pub tls: bool,
}

impl Config {
    /// Validates the flags. Without `--node-name` the node keeps the name of its last start.
    pub fn of_this_machine(flags: Up) -> anyhow::Result<Self> {
        let name =
            flags.node.node_name.clone().or_else(|| node_name::recorded(&flags.data.data_dir));
        Self::new(flags, &node_name::choose(name.as_deref(), &host::name()?)?)
    }

    /// Validates the flags. Without `--node-name` the node is named after `host_name`.
    pub fn new(mut flags: Up, host_name: &str) -> anyhow::Result<Self> {
        if flags.is_disabled(join::Addon::Network) {
            flags.transport.disable()?;
        }
        let config = Self {
            ranges: RequestedRanges::parse(&flags.cidrs)?,
            store: store_config(&flags.store)?,
            data_dir: absolute(&flags.data.data_dir)?,
            images: image_sources(&flags.node.registries)?,
            node_name: node_name::choose(flags.node.node_name.as_deref(), host_name)?,
            api: flags.api.address(),
            flags,
        };
        let flags = &config.flags;
        ensure!(
            !(flags.exposure.no_cloud_controller
                && flags.addons.disable.contains(&join::Addon::CloudController)),
            "--disable cloud-controller replaces --no-cloud-controller; leave that out"
        );
        flags.node.check()?;
        flags.transport.check()?;
        flags.vip.check()?;
        flags.dns.custom(flags.node.network.resolver.cluster_domain())?;
        flags.snapshots.check(&config.data_dir, !config.has_embedded_store())?;
        Ok(config)
    }

    /// The ranges that a master asks for. If another master has turned dual stack on, flags that
    /// still name one family must not keep this one from starting.
    pub fn requested_ranges(&self, membership: Option<&Membership>) -> RequestedRanges {
        match membership.map(|membership| &membership.settings) {
            Some(settings) if settings.flags.has_master_besides(&self.node_name) => {
                self.ranges.with_secondary_of(Ranges::of(settings))
            }
            _ => self.ranges,
        }
    }

    /// Refuses flags, and a machine, that do not fit a cluster with these IP families.
    pub fn check_families(&self, families: PerFamily<IpFamily>) -> anyhow::Result<()> {
        self.flags.node.check_families(families)?;
        self.flags.api.check_families(families)
    }

    /// Refuses a network that a cluster in its own namespaces cannot have. Only IPv4 leads out of
    /// them, and no machine can join.
    pub fn check_for_namespaces(&self, families: PerFamily<IpFamily>) -> anyhow::Result<()> {
        ensure!(
            families.get(IpFamily::V6).is_none(),
            "an IPv6 range in --cluster-cidr or --service-cidr {NEEDS_HOST_NETWORK}"
        );
        ensure!(
            !self.flags.transport.is_wireguard(),
            "--pod-network wireguard {NEEDS_HOST_NETWORK}"
        );
        Ok(())
    }

    /// Records the settings of a start that has become ready.
    pub fn record_settings(&self) {
        if let Some(given) = &self.flags.given {
            given.record(&self.data_dir);
        }
    }

    /// Whether this machine runs pods.
    pub fn has_node(&self) -> bool {
        !self.flags.no_node
    }

    /// Whether the store runs in this process.
    pub fn has_embedded_store(&self) -> bool {
        matches!(self.store, StoreConfig::Embedded(_))
    }
}

fn store_config(flags: &StoreFlags) -> anyhow::Result<StoreConfig> {
    let remote = &flags.remote;
    if !remote.store_endpoints.is_empty() {
        check_endpoints(remote)?;
        ensure!(
            flags.member.store_quota.is_none(),
            "--store-quota is for the embedded store; one at --store-endpoints has its own flags"
        );
        return Ok(StoreConfig::Remote(remote.clone()));
    }
    let stray = [&remote.store_cacert, &remote.store_cert, &remote.store_key];
    ensure!(
        stray.iter().all(|flag| flag.is_none()),
        "--store-cacert, --store-cert and --store-key go with --store-endpoints"
    );
    store_listen(&flags.store_listen).map(StoreConfig::Embedded)
}

fn store_listen(url: &str) -> anyhow::Result<StoreListen> {
    let (scheme, rest) = url.split_once("://").with_context(|| {
        format!("--store-listen {url:?} is not a URL such as https://127.0.0.1:2379")
    })?;
    let tls = match scheme {
        "https" => true,
        "http" => false,
        _ => bail!("--store-listen {url:?}: the scheme may be https or http"),
    };
    let address = rest.trim_end_matches('/').parse().with_context(|| {
        format!("--store-listen {url:?}: an IP address and a port are needed, as in 127.0.0.1:2379")
    })?;
    Ok(StoreListen { url: url.trim_end_matches('/').to_owned(), address, tls })
}

/// Endpoints are URLs of one scheme; certificates only make sense with TLS.
pub fn check_endpoints(store: &Store) -> anyhow::Result<()> {
    for endpoint in &store.store_endpoints {
        let known = endpoint.starts_with("https://") || endpoint.starts_with("http://");
        ensure!(
            known,
            "--store-endpoints: {endpoint:?} is not a URL such as https://10.0.0.5:2379"
        );
    }
    let plain = store.store_endpoints.iter().any(|endpoint| endpoint.starts_with("http://"));
    ensure!(
        !plain || (store.store_cacert.is_none() && store.store_cert.is_none()),
        "--store-endpoints: certificates are given, but an endpoint is http://"
    );
    Ok(())
}

/// The image sources from the flags. The registries file is read now, so that a mistake in it shows
/// at once.
pub fn image_sources(args: &crate::Registries) -> anyhow::Result<Sources> {
    let file = args.private_registry.as_deref().map(absolute).transpose()?;
    let mirrors_only = args.disable_default_registry_endpoint;
    Registries::read(file.as_deref(), mirrors_only).map_err(anyhow::Error::msg)?;
    Ok(Sources { registries: file, mirrors_only })
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, FromArgMatches as _};

    use super::*;

    fn config(flags: &str) -> Result<Config, String> {
        let words = ["up"].into_iter().chain(flags.split_whitespace());
        let flags = Up::augment_args(clap::Command::new("up")).try_get_matches_from(words);
        let up = flags.and_then(|flags| Up::from_arg_matches(&flags));
        let up = up.map_err(|error| error.to_string())?;
        Config::new(up, "My_Box").map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn defaults_make_a_whole_cluster() {
        let config = config("").expect("defaults are fine");
        assert_eq!(config.node_name, "my-box");
        assert_eq!(config.api.port(), 6443);
        assert!(config.has_node());
        assert!(matches!(config.store, StoreConfig::Embedded(StoreListen { tls: true, .. })));
    }

    /// Goal: each mistake has one line that names the flag and what would be right.
    #[test]
    fn mistakes_are_named() {
        for (flags, says) in [
            ("--cluster-cidr 10.96.0.0/16 --service-cidr 10.96.0.0/12", "overlap"),
            ("--cluster-cidr banana", "--cluster-cidr: \"banana\" is not a range"),
            ("--cluster-cidr fd00::/56 --service-cidr 10.96.0.0/12", "the same IP families"),
            ("--cluster-cidr 10.1.0.0/16,10.2.0.0/16", "at most one IPv4"),
            ("--cluster-cidr 10.1.0.0/16,fd00::/64", "room for fewer nodes"),
            ("--cluster-cidr fd00::/80", "may be /64 at most"),
            ("--cluster-cidr fe80::/56", "reserved"),
            ("--service-cidr fd00::/56", "too large"),
            ("--disable dns,banana", "possible values: servicelb, cloud-controller,"),
            ("--disable network --pod-network direct", "no use with --disable network"),
            ("--api-vip fe80::1", "a free IP address"),
            ("--pod-network wireguard --vxlan-port 1", "--vxlan-port has no use"),
            ("--pod-network vxlan --wireguard-port 1", "--wireguard-port has no use"),
            ("--service-cidr 10.0.0.0/30", "--service-cidr: 10.0.0.0/30 is too small"),
            ("--cluster-cidr 10.244.0.0/25", "may be /24 at most"),
            ("--node-name Web_1", "--node-name \"Web_1\""),
            ("--node-name a..b", "--node-name \"a..b\""),
            ("--store-listen 127.0.0.1:2379", "is not a URL"),
            ("--store-listen https://localhost:2379", "an IP address and a port"),
            ("--store-listen ftp://127.0.0.1:1", "https or http"),
            ("--store-endpoints 10.0.0.5:2379", "is not a URL"),
            ("--store-endpoints http://a:1 --store-cacert ca", "an endpoint is http://"),
            ("--store-cacert ca", "go with --store-endpoints"),
            ("--store-cert c --store-endpoints https://a:1", "--store-key"),
            ("--store-listen http://127.0.0.1:1 --store-endpoints http://a:1", "cannot be used"),
            ("--api-port 70000", "70000"),
            ("--store-quota 16", "a size of 1Mi or more"),
            ("--store-quota 16Gi --store-endpoints http://a:1", "is for the embedded store"),
            ("--acme-email me", "not one address"),
            ("--acme-email a@b.test,c@d.test", "not one address"),
            ("--acme-email a@b.test --acme-directory http://ca.test", "not an https URL"),
            ("--acme-directory https://ca.test", "--acme-email"),
        ] {
            let error = config(flags).expect_err(flags);
            assert!(error.contains(says), "{flags}: {error}");
        }
    }
}
