//! `APIServices`: whether a group version is served locally or by a server behind a Service.

use serde_json::{Value, json};

use super::webhook;
use crate::Object;
use crate::defaults::{ensure, fill, inner};
use crate::table::{Layout, age, column, name};
use crate::validate::error::{Causes, Path, items, text};
use crate::validate::{Limits, names};
use object_model::kind::Resource;
use object_model::kind::strategy::{
    CreateStrategy, KindStrategy, SPEC_AND_METADATA, Scheme, TableConvertor, UpdateStrategy,
    Validation, impl_defaults,
};

const GROUP: &str = "apiregistration.k8s.io";

/// Reason and message of the condition `Available` where there is no Service.
pub const LOCAL: (&str, &str) = ("Local", "Local APIServices are always available");

/// Whether an aggregated server serves the group version. The group of `APIServices` itself is
/// always local, or the delegation could never be undone.
pub fn is_remote(api: &Object) -> bool {
    api.get("/spec/service").is_some() && api.text("/spec/group") != Some(GROUP)
}

pub(super) struct ApiServices;

impl KindStrategy for ApiServices {
    fn resource(&self) -> Resource {
        Resource {
            definition: "io.k8s.kube-aggregator.pkg.apis.apiregistration.v1.APIService".into(),
            ..Resource::new(GROUP, "APIService", "apiservices")
                .category("api-extensions")
                .cluster_scoped()
                .stored_at("apiregistration.k8s.io/apiservices")
                .with_status()
        }
    }
}

impl Scheme for ApiServices {
    fn set_defaults(&self, api: &mut Object) {
        if let Some(service) = inner(ensure(api.content_mut(), "spec"), "service") {
            fill(service, "port", 443);
        }
    }
}

impl CreateStrategy for ApiServices {
    fn initial_status(&self, api: &Object) -> Option<Value> {
        let available = json!({
            "type": "Available", "status": "True", "reason": LOCAL.0, "message": LOCAL.1,
            "lastTransitionTime": api.get("/metadata/creationTimestamp"),
        });
        Some(if api.get("/spec/service").is_some() {
            json!({})
        } else {
            json!({"conditions": [available]})
        })
    }
}

impl UpdateStrategy for ApiServices {
    fn status_reset_fields(&self) -> &'static [&'static str] {
        SPEC_AND_METADATA
    }

    fn allow_unconditional_update(&self) -> bool {
        false
    }
}

impl Validation for ApiServices {
    fn validate_name(&self, name: &str) -> Vec<String> {
        names::path_segment(name)
    }

    fn validate(&self, api: &Object, _: Option<&Object>, _: Limits, causes: &mut Causes) {
        let (spec, path) = (&api["spec"], Path::root("spec"));
        let group = text(spec, "group");
        let version = text(spec, "version");
        if !api.name().is_empty() && api.name() != format!("{version}.{group}") {
            let why = format!("must be `spec.version+\".\"+spec.group`: \"{version}.{group}\"");
            causes.invalid(&Path::root("metadata.name"), api.name(), &why);
        }
        if !group.is_empty() {
            causes.invalid_all(&path.child("group"), group, names::dns_subdomain(group));
        } else if version != "v1" {
            causes.required(
                &path.child("group"),
                "only v1 may have an empty group and it better be legacy kube",
            );
        }
        causes.invalid_all(&path.child("version"), version, names::dns_1035_label(version));
        for (field, max) in [("groupPriorityMinimum", 20_000), ("versionPriority", 1000)] {
            let priority = spec[field].as_i64().unwrap_or(0);
            if !(1..=max).contains(&priority) {
                causes.invalid(
                    &path.child(field),
                    priority,
                    &format!("must be positive and less than {max}"),
                );
            }
        }
        let has_bundle = !text(spec, "caBundle").is_empty();
        let field = path.child("insecureSkipTLSVerify");
        match spec.get("service") {
            Some(service) => webhook::service(service, &path.child("service"), causes),
            None if has_bundle => causes.invalid_without_value(
                &path.child("caBundle"),
                "local APIServices may not have a caBundle",
            ),
            None => {}
        }
        match (spec["insecureSkipTLSVerify"] == true, spec.get("service")) {
            (true, None) => {
                causes.invalid(&field, true, "local APIServices may not have insecureSkipTLSVerify")
            }
            (true, _) if has_bundle => {
                causes.invalid(&field, true, "may not be true if caBundle is present")
            }
            _ => {}
        }
    }

    fn validate_status_update(&self, _: &Object, after: &Object, causes: &mut Causes) {
        for (path, one) in items(&after["status"], "conditions", &Path::root("status")) {
            causes.supported(
                &path.child("status"),
                Some(&one["status"]),
                &["True", "False", "Unknown"],
            );
        }
    }
}

impl TableConvertor for ApiServices {
    fn layout(&self) -> Layout {
        LAYOUT
    }
}

impl_defaults!(ApiServices: DeleteStrategy, Allocation);

const LAYOUT: Layout = Layout {
    columns: &[column("Name"), column("Service"), column("Available"), column("Age")],
    cells: |api, now| {
        let service = api
            .get("/spec/service")
            .map(|service| format!("{}/{}", text(service, "namespace"), text(service, "name")));
        let available = match api
            .condition("Available")
            .map(|condition| (text(condition, "status"), text(condition, "reason")))
        {
            None => "Unknown".to_owned(),
            Some((status @ "True", _) | (status, "")) => status.to_owned(),
            Some((status, reason)) => format!("{status} ({reason})"),
        };
        vec![
            name(api),
            service.as_deref().unwrap_or("Local").into(),
            available.into(),
            age(api, now),
        ]
    },
};
