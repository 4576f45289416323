//! Services: stable addresses for sets of pods.

mod claims;
mod columns;
mod defaults;
mod families;
mod validate;
mod warnings;

use std::net::IpAddr;

use serde_json::{Value, json};

pub use self::claims::{
    address_out_of_range, address_taken, cluster_ips, family_to_allocate, set_cluster_ip,
};
pub use self::families::{assign_families, ip_families};
use crate::claim::{AllocationRequest, Claim};
use crate::ip::{IpFamily, PerFamily};
use crate::object::Object;
use crate::status::Cause;
use crate::table::Layout;
use crate::validate::error::Causes;
use crate::validate::{Limits, names};
use object_model::kind::Resource;
use object_model::kind::strategy::{
    Allocation, CreateStrategy, KindStrategy, Scheme, TableConvertor, UpdateStrategy, Validation,
    impl_defaults,
};

pub(super) struct Services;

impl KindStrategy for Services {
    fn resource(&self) -> Resource {
        Resource::new("", "Service", "services")
            .short("svc")
            .category("all")
            .stored_at("services/specs")
            .returned_when_deleted()
            .with_status()
            .with_proxy("ServiceProxyOptions")
    }
}

impl Scheme for Services {
    fn set_defaults(&self, service: &mut Object) {
        defaults::apply(service);
    }

    fn field_selectors(&self) -> &'static [(&'static str, &'static str)] {
        &[("spec.clusterIP", "/spec/clusterIP"), ("spec.type", "/spec/type")]
    }
}

impl CreateStrategy for Services {
    fn initial_status(&self, _: &Object) -> Option<Value> {
        Some(json!({"loadBalancer": {}}))
    }
}

impl UpdateStrategy for Services {
    fn prepare_for_update(&self, before: &Object, after: &mut Object) {
        claims::keep_allocated(before, after);
    }

    fn warnings_on_status_update(&self, service: &Object) -> Vec<String> {
        super::ingress::status_warnings(service)
    }

    fn allow_create_on_update(&self) -> bool {
        true
    }
}

impl Validation for Services {
    fn validate_name(&self, name: &str) -> Vec<String> {
        names::dns_label(name)
    }

    fn validate(&self, service: &Object, _: Option<&Object>, limits: Limits, causes: &mut Causes) {
        validate::check(service, limits, causes);
    }

    fn validate_update(&self, before: &Object, after: &Object, causes: &mut Causes) {
        validate::check_change(before, after, causes);
    }

    fn validate_status_update(&self, _: &Object, after: &Object, causes: &mut Causes) {
        validate::check_status(after, causes);
    }

    fn spec_warnings(&self, service: &Object) -> Vec<String> {
        warnings::of(service)
    }
}

impl Allocation for Services {
    fn assign_families(
        &self,
        before: Option<&Object>,
        after: &mut Object,
        cluster: PerFamily<IpFamily>,
    ) -> Causes {
        assign_families(before, after, cluster)
    }

    fn cluster_ips(&self, service: &Object) -> Vec<IpAddr> {
        cluster_ips(service).collect()
    }

    fn allocated(&self, service: &Object) -> Vec<Claim> {
        claims::allocated(service)
    }

    fn to_allocate(&self, service: &Object) -> Vec<AllocationRequest> {
        claims::to_allocate(service)
    }

    fn finish_allocation(&self, service: &mut Object) {
        claims::complete(service);
        if !claims::is_load_balancer(service) {
            service.set("/status/loadBalancer", json!({}));
        }
    }

    fn already_allocated(&self, service: &Object, claim: &Claim) -> Cause {
        claims::already_allocated(service, claim)
    }
}

impl TableConvertor for Services {
    fn layout(&self) -> Layout {
        columns::LAYOUT
    }
}

impl_defaults!(Services: DeleteStrategy);
