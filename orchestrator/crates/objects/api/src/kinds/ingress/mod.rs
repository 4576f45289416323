//! Ingresses: rules by which requests from outside reach Services. An ingress controller acts on
//! them.

mod class;
mod columns;
mod validate;

use serde_json::{Value, json};

pub(super) use self::class::status_warnings;
pub use self::class::{CLASS_ANNOTATION, DEFAULT_ANNOTATION, class, is_default, unserved};
pub(super) use self::validate::reference;
use super::{ClassChoice, INGRESS_CLASS};
use crate::object::Object;
use crate::table::Layout;
use crate::validate::Limits;
use crate::validate::error::Causes;
use object_model::kind::Resource;
use object_model::kind::strategy::{
    CreateStrategy, KindStrategy, TableConvertor, UpdateStrategy, Validation, impl_defaults,
};

pub(super) struct Ingresses;

impl KindStrategy for Ingresses {
    fn resource(&self) -> Resource {
        Resource::new("networking.k8s.io", "Ingress", "ingresses")
            .short("ing")
            .stored_at("ingress")
            .with_generation()
            .with_status()
    }
}

impl CreateStrategy for Ingresses {
    fn initial_status(&self, _: &Object) -> Option<Value> {
        Some(json!({"loadBalancer": {}}))
    }

    fn default_class(&self, ingress: &Object) -> Option<ClassChoice> {
        let field = "/spec/ingressClassName";
        let choice = ClassChoice { of: &INGRESS_CLASS, field, is_default };
        class(ingress).is_none().then_some(choice)
    }

    fn warnings_on_create(&self, ingress: &Object) -> Vec<String> {
        class::deprecation(ingress).into_iter().collect()
    }
}

impl UpdateStrategy for Ingresses {
    fn warnings_on_status_update(&self, ingress: &Object) -> Vec<String> {
        status_warnings(ingress)
    }
}

impl Validation for Ingresses {
    fn validate(&self, ingress: &Object, before: Option<&Object>, _: Limits, causes: &mut Causes) {
        validate::check(ingress, before, causes);
    }

    fn validate_create(&self, ingress: &Object, causes: &mut Causes) {
        validate::check_new(ingress, causes);
    }

    fn validate_status_update(&self, before: &Object, after: &Object, causes: &mut Causes) {
        validate::check_status(before, after, causes);
    }
}

impl TableConvertor for Ingresses {
    fn layout(&self) -> Layout {
        columns::LAYOUT
    }
}

impl_defaults!(Ingresses: Scheme, DeleteStrategy, Allocation);
