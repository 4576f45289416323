//! Services: stable addresses for sets of pods.

mod claims;
mod columns;
mod defaults;
mod validate;
mod warnings;

use serde_json::{Value, json};

use super::{Resource, Strategy};
use crate::claim::{Choice, Claim};
use crate::object::Object;
use crate::status::Cause;
use crate::table::Layout;
use crate::validate::error::Causes;
use crate::validate::{Limits, names};

pub(super) struct Services;

impl Strategy for Services {
    fn resource(&self) -> Resource {
        Resource::new("", "Service", "services")
            .short("svc")
            .category("all")
            .stored_at("services/specs")
            .returned_when_deleted()
            .with_status()
            .with_proxy("ServiceProxyOptions")
    }

    fn default(&self, service: &mut Object) {
        defaults::apply(service);
    }

    fn first_status(&self, _: &Object) -> Option<Value> {
        Some(json!({"loadBalancer": {}}))
    }

    fn prepare_update(&self, before: &Object, after: &mut Object) {
        claims::keep(before, after);
    }

    fn check_name(&self, name: &str) -> Vec<String> {
        names::dns_label(name)
    }

    fn validate(&self, service: &Object, _: Option<&Object>, limits: Limits, causes: &mut Causes) {
        validate::check(service, limits, causes);
    }

    fn validate_update(&self, before: &Object, after: &Object, causes: &mut Causes) {
        validate::check_change(before, after, causes);
    }

    fn validate_status(&self, _: &Object, after: &Object, causes: &mut Causes) {
        validate::check_status(after, causes);
    }

    fn spec_warnings(&self, service: &Object) -> Vec<String> {
        warnings::of(service)
    }

    fn status_warnings(&self, service: &Object) -> Vec<String> {
        super::ingress::status_warnings(service)
    }

    fn claims(&self, service: &Object) -> Vec<Claim> {
        claims::held(service)
    }

    fn choices(&self, service: &Object) -> Vec<Choice> {
        claims::open(service)
    }

    fn complete_claims(&self, service: &mut Object) {
        claims::complete(service);
        if !claims::is_balanced(service) {
            service.set("/status/loadBalancer", json!({}));
        }
    }

    fn already_claimed(&self, service: &Object, claim: &Claim) -> Cause {
        claims::refusal(service, claim)
    }

    fn selectable(&self) -> &'static [(&'static str, &'static str)] {
        &[("spec.clusterIP", "/spec/clusterIP"), ("spec.type", "/spec/type")]
    }

    fn creates_on_update(&self) -> bool {
        true
    }

    fn layout(&self) -> Layout {
        columns::LAYOUT
    }
}
