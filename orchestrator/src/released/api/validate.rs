//! Validation without a registry, which also checks a Service against [`Limits::service_cidr`].

use ::api::kinds::{SERVICE, service};
use ::api::lifecycle::Subresource;
use ::api::status::Cause;
pub use ::api::validate::{Limits, invalid_value, required, version};
use ::api::warnings::Warnings;
use ::api::{IpRanges, Kind, Object};

/// Validates a new object.
pub fn create(kind: &Kind, object: &Object, limits: Limits) -> Vec<Cause> {
    let mut causes = ::api::validate::create(kind, object, limits);
    if kind == &*SERVICE {
        causes.extend(check_in_range(None, object, limits.service_cidr.into()));
    }
    causes
}

/// Validates an update of an object or subresource.
pub fn update(
    kind: &Kind,
    subresource: Subresource,
    before: &Object,
    after: &Object,
    limits: Limits,
) -> Vec<Cause> {
    let warnings = Warnings::default();
    let mut causes = ::api::validate::update(kind, subresource, before, after, limits, &warnings);
    if kind == &*SERVICE && subresource == Subresource::Main {
        causes.extend(check_in_range(Some(before), after, limits.service_cidr.into()));
    }
    causes
}

/// Rejects the families and new addresses that a cluster with just these ranges cannot allocate.
fn check_in_range(before: Option<&Object>, after: &Object, ranges: IpRanges) -> Vec<Cause> {
    let causes = service::assign_families(before, &mut after.clone(), ranges.families());
    if causes.count() > 0 {
        return causes.into_vec();
    }

    let held: Vec<_> = before.into_iter().flat_map(service::cluster_ips).collect();
    service::cluster_ips(after)
        .filter(|address| !held.contains(address) && !ranges.contains(*address))
        .map(|address| service::address_out_of_range(after, address))
        .collect()
}

pub mod condition {}

pub mod error {
    pub use ::api::validate::error::{
        Causes, PROTOCOLS, Path, entries, integer, invalid_value, items, list, required, strings,
        text,
    };
}

pub mod ip {
    pub use ::api::validate::ip::{Range, address, canonical, range, warning};
}

pub mod meta {
    pub use ::api::validate::meta::{
        annotations, check, expression, finalizer, labels, of_template, selector,
    };
}

pub mod names {
    pub use ::api::validate::names::{
        LABEL_MAX, SUBDOMAIN_MAX, config_key, dns_1035_label, dns_label, dns_subdomain, env_name,
        header_name, http_path, joined, label_value, path_segment, port_name, qualified_name,
        search_domain, wildcard_subdomain,
    };
}
