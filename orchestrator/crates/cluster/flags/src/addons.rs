//! `--disable`, which turns built-in parts off, and the former switches that stand for its names.

use std::collections::BTreeSet;

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};

use join::Addon;

use crate::Up;

/// The built-in parts that other software replaces.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct AddonFlags {
    /// Turn built-in parts off, to install others in their place: servicelb, cloud-controller,
    /// ingress, dns, local-storage, metrics-server, kube-proxy, network-policy, network,
    /// gateway-api-crds, volume-snapshot-crds
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', value_parser = addon())]
    #[arg(hide_possible_values = true)]
    pub disable: Vec<Addon>,
}

fn addon() -> impl TypedValueParser<Value = Addon> {
    let names = Addon::ALL.map(|addon| PossibleValue::new(addon.name()).aliases(addon.alias()));
    PossibleValuesParser::new(names)
        .map(|name| Addon::from_name(&name).expect("clap has checked the name"))
}

impl AddonFlags {
    /// The value that this master gives the cluster, if any.
    pub fn given(&self) -> Option<String> {
        // The cluster keeps `network` in another setting, also when a later start leaves it out.
        let shared = self.disable.iter().filter(|addon| **addon != Addon::Network);
        let names: BTreeSet<_> = shared.map(|addon| addon.name()).collect();
        (!names.is_empty()).then(|| Vec::from_iter(names).join(","))
    }
}

impl Up {
    /// Whether `--disable` or a former switch turns this part off. On a master that runs, the flags
    /// are those of the cluster. A node asks [`join::Settings::is_disabled`].
    pub fn is_disabled(&self, addon: Addon) -> bool {
        let is_implied = match addon {
            Addon::ServiceLb => self.is_disabled(Addon::CloudController),
            Addon::CloudController => self.exposure.no_cloud_controller,
            Addon::Ingress => self.exposure.no_ingress,
            Addon::GatewayApiCrds => self.gateway.no_gateway_definitions,
            Addon::VolumeSnapshotCrds => self.volume_snapshots.no_volume_snapshot_definitions,
            _ => false,
        };
        is_implied || self.addons.disable.contains(&addon)
    }
}
