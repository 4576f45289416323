//! Builds a routing table from the cluster's objects. Unchanged parts of the previous table are
//! reused: compiled rules, parsed Secrets, and backends with their open connections. A changed
//! slice needs no new table: it changes the backends of its Service in place.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use k8s_openapi::api::networking::v1::IngressBackend;
use rustls::sign::CertifiedKey;

use super::annotations::Auth;
use super::basic_auth::Users;
use super::table::{Compiled, Route, Table};
use super::tls;
use super::upstream::{Protocol, SharedBackend};
use api::kinds::SECRET;
use api::{Key, Object, Status, bytes};
use client::view::discovery::EndpointSlice;
use client::view::{Index, Ingress, Service};
use client::{AnyCache, Cache, Context};
use registry::Registry;

/// Warnings: the Ingress, a reason and a message.
pub(super) type Problems = BTreeSet<(Key, &'static str, String)>;

/// An object that an Ingress names.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reference {
    Service(Key),
    /// The slices of this Service.
    Slices(Key),
    Secret(Key),
}

pub(super) struct Builder {
    pub(super) services: Cache<Service>,
    pub(super) slices: Cache<EndpointSlice>,
    /// Metadata only: contents are read when an Ingress names them.
    pub(super) secrets: Arc<dyn AnyCache>,
    registry: Registry,
    last: Parts,
}

/// The reusable parts of one table.
#[derive(Default)]
struct Parts {
    references: BTreeSet<Reference>,
    /// By uid.
    compiled: BTreeMap<String, Arc<Compiled>>,
    secrets: BTreeMap<Key, Arc<Secret>>,
    /// By Service and the name of its port.
    backends: BTreeMap<(Key, String), Arc<SharedBackend>>,
}

impl Builder {
    pub(super) fn new(context: &Context) -> Self {
        Self {
            services: context.caches.get(),
            slices: context.caches.get(),
            secrets: context.caches.any(&SECRET),
            registry: context.registry.clone(),
            last: Parts::default(),
        }
    }

    /// Whether the change of this object needs a new table.
    pub(super) fn uses(&self, object: &Reference) -> bool {
        self.last.references.contains(object)
    }

    /// Gives the backends of a Service its current endpoints.
    pub(super) fn update_endpoints(&self, service: &Key) {
        let from = self.last.backends.range((service.clone(), String::new())..);
        for (name, backend) in from.take_while(|(name, _)| name.0 == *service) {
            self.fill(name, backend);
        }
    }

    fn fill(&self, (service, port): &(Key, String), backend: &SharedBackend) {
        let slices = self.slices.by(Index::Service, &service.to_string());
        let mut addresses = crate::endpoints::of_tcp_port(&slices, port);
        addresses.retain(|address| is_routable(address.ip()));
        backend.set_endpoints(addresses);
    }

    /// Builds a table. If two Ingresses conflict, the earlier one wins.
    pub(super) async fn build(
        &mut self,
        ingresses: &[Arc<Ingress>],
    ) -> Result<(Table, Problems), Status> {
        let (mut parts, mut table) = (Parts::default(), Table::default());
        let mut problems = Problems::new();
        let mut all: Vec<_> = ingresses.iter().map(|ingress| self.compile(ingress)).collect();
        all.sort_by_key(|ingress| ingress.options.canary.is_some());
        for ingress in all {
            let meta = &ingress.source.meta;
            let mut warnings = self.add_routes(&ingress, &mut parts, &mut table).await?;
            warnings.extend(self.add_certificates(&ingress, &mut parts, &mut table).await?);
            problems.extend(warnings.into_iter().map(|(reason, why)| (meta.key(), reason, why)));
            parts.compiled.insert(meta.uid.clone(), ingress);
        }
        table.backends = parts.backends.values().cloned().collect();
        self.last = parts;
        Ok((table, problems))
    }

    fn compile(&self, ingress: &Arc<Ingress>) -> Arc<Compiled> {
        let cached = self.last.compiled.get(&ingress.meta.uid);
        let cached = cached.filter(|cached| Arc::ptr_eq(&cached.source, ingress));
        cached.cloned().unwrap_or_else(|| Arc::new(Compiled::new(Arc::clone(ingress))))
    }

    async fn add_routes(
        &self,
        ingress: &Arc<Compiled>,
        parts: &mut Parts,
        table: &mut Table,
    ) -> Result<Vec<(&'static str, String)>, Status> {
        let namespace = &ingress.source.meta.namespace;
        let (mut users, mut error) = (None, ingress.error.clone());
        if let Some(auth) = &ingress.options.auth {
            let name = auth.secret.strip_prefix(&format!("{namespace}/")).unwrap_or(&auth.secret);
            let secret = self.secret(Key::namespaced(namespace, name), parts).await?;
            match secret.map_or_else(not_found, |secret| secret.users(auth)) {
                Ok(found) => users = Some(found),
                Err(why) => error = Some(format!("Secret {name:?}: {why}")),
            }
        }
        let ignored = |name| ("AnnotationIgnored", format!("annotation {name} has no effect"));
        let mut warnings: Vec<_> = ingress.options.ignored.iter().map(ignored).collect();
        for rule in &ingress.rules {
            let backend = match &error {
                Some(why) => Err(why.clone()),
                None => self.backend(namespace, &rule.backend, parts),
            };
            let backend = backend.unwrap_or_else(|why| {
                warnings.push(("Unavailable", format!("Requests are answered with 503: {why}")));
                Arc::default()
            });
            let (ingress, rule) = (Arc::clone(ingress), Arc::clone(rule));
            let route = Route { ingress, rule, backend, users: users.clone(), canary: None };
            warnings.extend(table.add(route).err().map(|why| ("RuleIgnored", why)));
        }
        if ingress.rules.is_empty() {
            warnings.extend(error.map(|why| ("RuleIgnored", why)));
        }
        Ok(warnings)
    }

    async fn add_certificates(
        &self,
        ingress: &Compiled,
        parts: &mut Parts,
        table: &mut Table,
    ) -> Result<Vec<(&'static str, String)>, Status> {
        let (Ingress { meta, spec, .. }, mut warnings) = (&*ingress.source, Vec::new());
        let mut certificates = Vec::new();
        for tls in spec.tls.as_deref().unwrap_or_default() {
            let mut certificate = None;
            if let Some(name) = &tls.secret_name {
                let secret = self.secret(Key::namespaced(&meta.namespace, name), parts).await?;
                match secret.map_or_else(not_found, |secret| secret.certificate()) {
                    Ok(found) => certificate = Some(found),
                    Err(why) => {
                        warnings.push(("DefaultCertificate", format!("Secret {name:?}: {why}")));
                    }
                }
            }
            let mut hosts: Vec<_> = tls.hosts.iter().flatten().collect();
            if hosts.is_empty() {
                hosts.extend(ingress.rules.iter().map(|rule| &rule.host));
            }
            hosts.into_iter().for_each(|host| table.add_tls_host(host, certificate.clone()));
            certificates.extend(certificate);
        }
        // A host that no entry lists takes a certificate that is valid for it.
        for host in ingress.rules.iter().map(|rule| &rule.host) {
            if !table.has_tls(host, &ingress.source)
                && let Some(valid) = certificates.iter().find(|one| tls::is_valid_for(one, host))
            {
                table.add_tls_host(host, Some(Arc::clone(valid)));
            }
        }
        Ok(warnings)
    }

    async fn secret(&self, key: Key, parts: &mut Parts) -> Result<Option<Arc<Secret>>, Status> {
        parts.references.insert(Reference::Secret(key.clone()));
        let meta = self.secrets.meta(&key).filter(|meta| meta.malformed.is_none());
        let Some(meta) = meta else { return Ok(None) };
        let cached = parts.secrets.get(&key).or_else(|| self.last.secrets.get(&key));
        let cached =
            cached.filter(|cached| cached.object.resource_version() >= Some(meta.revision));
        let secret = match cached.cloned() {
            Some(cached) => Some(cached),
            None => self.registry.find(&SECRET, &key).await?.map(|object| {
                Arc::new(Secret { object, certificate: OnceLock::new(), users: Default::default() })
            }),
        };
        parts.secrets.extend(secret.clone().map(|secret| (key, secret)));
        Ok(secret)
    }

    fn backend(
        &self,
        namespace: &str,
        backend: &IngressBackend,
        parts: &mut Parts,
    ) -> Result<Arc<SharedBackend>, String> {
        let named = backend.service.as_ref().ok_or("resource backends are not supported")?;
        let key = Key::namespaced(namespace, &named.name);
        parts.references.insert(Reference::Service(key.clone()));
        let service = self.services.get(&key).ok_or_else(|| format!("Service {key} not found"))?;
        if service.spec.kind == "ExternalName" {
            return Err(format!("Service {key} is an ExternalName, which is not supported"));
        }
        let wanted = named.port.clone().unwrap_or_default();
        let port = service.spec.ports.iter().find(|port| {
            let by_name = !port.name.is_empty() && wanted.name.as_ref() == Some(&port.name);
            port.protocol == "TCP" && (by_name || wanted.number.map(i64::from) == Some(port.port))
        });
        let port = port.ok_or_else(|| format!("Service {key} has no such TCP port"))?;
        let protocol = port.app_protocol.as_deref().and_then(Protocol::parse);
        let backend = parts.backends.entry((key, port.name.clone())).or_insert_with_key(|name| {
            let last = self.last.backends.get(name);
            last.filter(|last| last.current().protocol == protocol).cloned().unwrap_or_else(|| {
                let backend = SharedBackend::new(protocol);
                self.fill(name, &backend);
                Arc::new(backend)
            })
        });
        Ok(Arc::clone(backend))
    }
}

/// The proxy runs in the node's network: a slice must not expose what only the node may reach.
fn is_routable(address: IpAddr) -> bool {
    api::kinds::endpoints::validate_endpoint_ip(address).is_none()
}

fn not_found<T>() -> Result<T, String> {
    Err("not found".to_owned())
}

/// A Secret, parsed once for each use.
struct Secret {
    object: Object,
    certificate: OnceLock<Result<Arc<CertifiedKey>, String>>,
    /// Parsed as an htpasswd file, and as an `auth-map`.
    users: [OnceLock<Result<Arc<Users>, String>>; 2],
}

impl Secret {
    fn text(&self, key: &str) -> Result<String, String> {
        let encoded = self.object.as_value()["data"][key].as_str();
        let text = encoded.and_then(|text| String::from_utf8(bytes::decode(text).ok()?).ok());
        text.ok_or_else(|| format!("no text under the key {key}"))
    }

    fn certificate(&self) -> Result<Arc<CertifiedKey>, String> {
        let parse = || tls::certificate(&self.text("tls.crt")?, &self.text("tls.key")?);
        self.certificate.get_or_init(parse).clone()
    }

    fn users(&self, auth: &Auth) -> Result<Arc<Users>, String> {
        let parse = || {
            let entries = self.object.as_value()["data"].as_object().into_iter().flatten();
            let lines = entries.map(|(name, _)| Ok(format!("{name}:{}\n", self.text(name)?)));
            let file = if auth.map { lines.collect() } else { self.text("auth") };
            Users::parse(&file?).map(Arc::new)
        };
        self.users[usize::from(auth.map)].get_or_init(parse).clone()
    }
}
