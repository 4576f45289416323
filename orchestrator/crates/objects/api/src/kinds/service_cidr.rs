//! `ServiceCIDRs` and `IPAddresses`: the ranges of Services, and single addresses in them.

use std::net::IpAddr;

use crate::ip::IpRange;
use crate::object::Object;
use crate::table::{Layout, age, column, name, texts};
use crate::validate::error::{Causes, Path, text};
use crate::validate::{Limits, ip, names};
use object_model::kind::strategy::{
    KindStrategy, SPEC_AND_METADATA, TableConvertor, UpdateStrategy, Validation, impl_defaults,
};
use object_model::kind::{Resource, qualified};

const GROUP: &str = "networking.k8s.io";

/// The ServiceCIDR that has the ranges of `--service-cidr`.
pub const DEFAULT_NAME: &str = "kubernetes";
/// Keeps a ServiceCIDR while a cluster IP depends on it.
pub const FINALIZER: &str = "networking.k8s.io/service-cidr-finalizer";
/// The label of an IPAddress that names its manager.
pub const MANAGED_BY_LABEL: &str = "ipaddress.kubernetes.io/managed-by";
/// The manager of the IPAddresses that mirror cluster IPs.
pub const MANAGED_BY: &str = "ipallocator.k8s.io";
/// The label of an IPAddress that names its family.
pub const FAMILY_LABEL: &str = "ipaddress.kubernetes.io/ip-family";

/// The ranges of a ServiceCIDR.
pub fn ranges(object: &Object) -> impl Iterator<Item = IpRange> {
    object.items("/spec/cidrs").iter().filter_map(|range| range.as_str()?.parse().ok())
}

/// Whether a ServiceCIDR gives out addresses. As upstream, a new one does so before it is `Ready`.
pub fn is_allocatable(object: &Object) -> bool {
    !object.is_deleting() && object.condition("Ready").is_none_or(|ready| ready["status"] == "True")
}

pub(super) struct ServiceCidrs;

impl KindStrategy for ServiceCidrs {
    fn resource(&self) -> Resource {
        Resource::new(GROUP, "ServiceCIDR", "servicecidrs").cluster_scoped().with_status()
    }
}

impl UpdateStrategy for ServiceCidrs {
    fn status_reset_fields(&self) -> &'static [&'static str] {
        SPEC_AND_METADATA
    }
}

impl Validation for ServiceCidrs {
    fn validate(&self, object: &Object, before: Option<&Object>, _: Limits, causes: &mut Causes) {
        let field = Path::root("spec.cidrs");
        let ranges = texts(object.items("/spec/cidrs"));
        let stored_count = before.map_or(0, |before| before.items("/spec/cidrs").len());
        for (nth, range) in ranges.iter().enumerate() {
            if let Some(why) = ip::cidr_error(range) {
                causes.invalid(&field.item(nth), range.as_str(), why);
            } else if nth >= stored_count {
                // The range is valid, so this only checks that it has its canonical form.
                causes.invalid_all(&field.item(nth), range, ip::of_interface(range));
            }
        }
        match ranges.as_slice() {
            [] => causes.required(&field, "at least one CIDR required"),
            [one, other] if one.contains(':') == other.contains(':') => {
                let why = "may specify no more than one IP for each IP family, i.e 192.168.0.0/24 \
                           and 2001:db8::/64";
                causes.invalid(&field, ranges, why);
            }
            [_] | [_, _] => {}
            _ => causes.invalid(&field, ranges, "may only hold up to 2 values"),
        }
    }

    /// A second family may be added.
    fn validate_update(&self, before: &Object, after: &Object, causes: &mut Causes) {
        if !after.items("/spec/cidrs").starts_with(before.items("/spec/cidrs")) {
            causes.unchanged(before, after, "/spec/cidrs");
        }
    }
}

impl TableConvertor for ServiceCidrs {
    fn layout(&self) -> Layout {
        RANGES
    }
}

impl_defaults!(ServiceCidrs: Scheme, CreateStrategy, DeleteStrategy, Allocation);

const RANGES: Layout = Layout {
    columns: &[column("Name"), column("CIDRs"), column("Age")],
    cells: |object, now| {
        vec![name(object), texts(object.items("/spec/cidrs")).join(",").into(), age(object, now)]
    },
};

pub(super) struct IpAddresses;

impl KindStrategy for IpAddresses {
    fn resource(&self) -> Resource {
        Resource::new(GROUP, "IPAddress", "ipaddresses").short("ip").cluster_scoped()
    }
}

impl Validation for IpAddresses {
    fn validate_name(&self, name: &str) -> Vec<String> {
        let canonical = name.parse::<IpAddr>().ok().map(|address| address.to_string());
        let other = canonical
            .filter(|own| own != name)
            .map(|own| format!("must be in canonical form ({own:?})"));
        ip::address_error(name).map(str::to_owned).or(other).into_iter().collect()
    }

    fn validate(&self, object: &Object, _: Option<&Object>, _: Limits, causes: &mut Causes) {
        let path = Path::root("spec.parentRef");
        let Some(parent) = object.get("/spec/parentRef") else { return causes.required(&path, "") };
        causes.optional_name(parent, "group", &path, names::dns_subdomain);
        causes.name(parent, "resource", &path, names::path_segment);
        causes.name(parent, "name", &path, names::path_segment);
        causes.optional_name(parent, "namespace", &path, names::path_segment);
    }

    fn validate_update(&self, before: &Object, after: &Object, causes: &mut Causes) {
        causes.immutable(before, after, "/spec/parentRef");
    }
}

impl TableConvertor for IpAddresses {
    fn layout(&self) -> Layout {
        ADDRESSES
    }
}

impl_defaults!(IpAddresses: Scheme, CreateStrategy, UpdateStrategy, DeleteStrategy, Allocation);

const ADDRESSES: Layout = Layout {
    columns: &[column("Name"), column("ParentRef"), column("Age")],
    cells: |object, now| {
        let part = |field| text(&object["spec"]["parentRef"], field);
        let resource = qualified(part("resource"), part("group")).to_lowercase();
        let mut parts = vec![resource.as_str(), part("namespace"), part("name")];
        parts.retain(|part| !part.is_empty());
        vec![name(object), parts.join("/").into(), age(object, now)]
    },
};
