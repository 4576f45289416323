//! BackendTLSPolicies: how the proxy verifies the pods of a Service.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::Value;

use api::Key;
use api::validate::error::{list, text};
use reverse_proxy::{BackendTls, SubjectAltName};

use super::Fault;
use super::reader::Reader;
use crate::gateway::objects::{Id, Stored, Version};

pub(super) struct Policy {
    pub(super) version: Version,
    /// Each Service with the name of a port, which is empty for all ports.
    pub(super) targets: Vec<(Key, String)>,
    /// After an error, requests for its targets are refused.
    pub(super) tls: Result<Arc<BackendTls>, Fault>,
    pub(super) unresolved: Option<Fault>,
    missing_port: Option<Fault>,
}

impl Policy {
    pub(super) fn compile(reader: &mut Reader<'_>, id: &Id, stored: &Stored) -> Self {
        let spec = stored.spec();
        let is_service = |target: &&Value| target["group"] == "" && target["kind"] == "Service";
        let targets = list(&spec["targetRefs"]).iter().filter(is_service);
        let targets = Vec::from_iter(
            targets.map(|target| (id.resolve(target), text(target, "sectionName").to_owned())),
        );
        let missing_port =
            targets.iter().filter(|(_, port)| !port.is_empty()).find_map(|(key, name)| {
                let has_port =
                    reader.service(key)?.spec.ports.iter().any(|port| port.name == *name);
                let why =
                    || format!("Service {key} has no port named {name}. Correct sectionName.");
                (!has_port).then(|| Fault::new("TargetNotFound", why()))
            });

        let (authorities, unresolved) = reader.authorities(id, &spec["validation"], "InvalidKind");
        let tls = match &unresolved {
            Some(fault) if authorities.is_empty() => {
                let why = format!("Requests for the Service get 500. {}", fault.message);
                Err(Fault::new("NoValidCACertificate", why))
            }
            _ => backend_tls(&spec, authorities),
        };
        Self { version: stored.version.clone(), targets, tls, unresolved, missing_port }
    }
}

fn backend_tls(spec: &Value, authorities: String) -> Result<Arc<BackendTls>, Fault> {
    let validation = &spec["validation"];
    if authorities.is_empty() && validation["wellKnownCACertificates"] != "System" {
        return Err(Fault::new("Invalid", "wellKnownCACertificates can only be System."));
    }
    if let Some((option, _)) = spec["options"].as_object().into_iter().flatten().next() {
        let why = format!("The option {option} is not supported. Remove spec.options.");
        return Err(Fault::new("Invalid", why));
    }

    let name = |entry: &Value| match text(entry, "type") {
        "URI" => SubjectAltName::Uri(text(entry, "uri").to_owned()),
        _ => SubjectAltName::Hostname(text(entry, "hostname").to_owned()),
    };
    Ok(Arc::new(BackendTls {
        hostname: text(validation, "hostname").to_owned(),
        authorities,
        names: list(&validation["subjectAltNames"]).iter().map(name).collect(),
        client_certificate: None,
    }))
}

/// All policies.
#[derive(Default)]
pub(super) struct Policies {
    all: BTreeMap<Key, Policy>,
    /// For each Service: the name of a port, and the age and key of a policy. So the first with a
    /// name has precedence.
    by_service: BTreeMap<Key, BTreeSet<(String, i64, Key)>>,
}

impl Policies {
    /// Returns the Services of the old and the new policy.
    pub(super) fn replace(&mut self, key: &Key, policy: Option<Policy>) -> BTreeSet<Key> {
        let mut services = BTreeSet::new();
        if let Some(old) = self.all.remove(key) {
            for (service, port) in old.targets {
                let mut entries = self.by_service.remove(&service).unwrap_or_default();
                entries.remove(&(port, old.version.created, key.clone()));
                if !entries.is_empty() {
                    self.by_service.insert(service.clone(), entries);
                }
                services.insert(service);
            }
        }

        let Some(policy) = policy else { return services };
        for (service, port) in &policy.targets {
            let entry = (port.clone(), policy.version.created, key.clone());
            self.by_service.entry(service.clone()).or_default().insert(entry);
            services.insert(service.clone());
        }
        self.all.insert(key.clone(), policy);
        services
    }

    pub(super) fn get(&self, key: &Key) -> Option<&Policy> {
        self.all.get(key)
    }

    /// The policies that name a Service, whether they have an effect or not.
    pub(super) fn naming(&self, service: &Key) -> impl Iterator<Item = &Key> + use<'_> {
        self.by_service.get(service).into_iter().flatten().map(|(_, _, key)| key)
    }

    /// The policy that has an effect on a port of a Service.
    pub(super) fn of_port(&self, service: &Key, port: &str) -> Option<(&Key, &Policy)> {
        self.all.get_key_value(self.first(service, port).or_else(|| self.first(service, ""))?)
    }

    fn first(&self, service: &Key, port: &str) -> Option<&Key> {
        self.by_service.get(service)?.iter().find(|(name, ..)| name == port).map(|(_, _, key)| key)
    }

    /// Why a policy is not accepted.
    pub(super) fn refusal(&self, key: &Key, policy: &Policy) -> Option<Fault> {
        let conflict = policy.targets.iter().find_map(|(service, port)| {
            let older = self.first(service, port).filter(|first| *first != key)?;
            let why =
                format!("The older BackendTLSPolicy {older} has the same target. Delete one.");
            Some(Fault::new("Conflicted", why))
        });
        conflict.or_else(|| policy.tls.as_ref().err().or(policy.missing_port.as_ref()).cloned())
    }
}
