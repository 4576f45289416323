//! Chooses a master's address ranges, and refuses a network that its machine cannot have.

use api::IpFamily;
use flags::config::Config;
use host::footprint::Footprint;
use host::progress::Progress;
use host::ranges::{Ranges, RequestedRanges};
use host::record::Record;
use host::{addresses, claim};

/// Chooses the cluster's ranges, and claims them on a machine that is a node.
pub(super) async fn choose_ranges(
    config: &Config,
    requested: RequestedRanges,
    before: Option<&Record>,
    footprint: &Footprint,
    progress: &Progress,
) -> anyhow::Result<Ranges> {
    let last = before.map(Record::ranges).unwrap_or_default();
    let families = requested.families(last);
    if host::user::entered_cluster().is_some() {
        config.check_for_namespaces(families)?;
    }
    config.flags.node.check_families(families)?;
    if let Err(error) = config.flags.api.check_families(families) {
        // A cluster with IPv4 alone accepts any address, and another master may have added IPv6.
        let has_run = before.is_some_and(|record| record.kubeconfig.is_some());
        if !has_run || families != last.cluster.families() || families.primary() == IpFamily::V6 {
            return Err(error);
        }
        logging::warn!("{error}");
        progress.warn(&error.to_string());
    }

    if config.has_node() {
        claim::claim(requested, before, footprint).await
    } else {
        requested.or(last)
    }
}

/// Warns if this machine has addresses only of the family that the cluster's machines do not use.
pub(super) fn warn_of_missing_family(ranges: Ranges, progress: &Progress) {
    let has = |family| matches!(addresses::of_family(family, ranges, None, None), Ok(Some(_)));
    let primary = ranges.primary_family();
    let other = primary.other();
    if !has(primary) && has(other) {
        progress.warn(&format!(
            "this machine has no {primary} address, so other machines cannot join it. For a cluster \
             on {other}, --cluster-cidr and --service-cidr must begin with {other} ranges"
        ));
    }
}
