//! The rules of a route: matches, filters and backends.
//!
//! An invalid reference costs only the requests that would have used it. A rule that the proxy
//! cannot follow answers 500 to all that it might match. Were it dropped, a wider rule would take its
//! requests, past the backend that was to guard them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderName, HeaderValue, StatusCode};
use serde_json::Value;

use api::Key;
use api::validate::error::{list, text};
use reverse_proxy::model::{
    Action, Backend, Filter, HeaderModifier, Match, PathModifier, Redirect, Rule, Target, Text,
    Timeouts,
};
use reverse_proxy::{Allowance, BackendTls, Cors, CorsPolicy, Pattern, Scheme};

use super::Fault;
use super::gateway::ClientCertificate;
use super::reader::Reader;
use crate::gateway::objects::{Id, ObjectKind};

/// The fields of a rule that only the experimental channel has.
const EXPERIMENTAL: [&str; 2] = ["retry", "sessionPersistence"];
/// How long a gRPC call without a deadline may be quiet. Streams, such as watches, often are.
const GRPC_IDLE: Duration = Duration::from_secs(3600);

/// Compiles the rules of one route.
pub(super) struct Rules<'r, 'a> {
    reader: &'r mut Reader<'a>,
    route: &'r Id,
    allowance: &'r mut Allowance,
    client_certificate: ClientCertificate,
    /// Why a match of the present rule is wider than it was written.
    widened: Option<String>,
    /// The first invalid reference or rule.
    pub(super) unresolved: Option<Fault>,
    /// The BackendTLSPolicies that name its Services.
    pub(super) policies: BTreeSet<Key>,
}

impl<'r, 'a> Rules<'r, 'a> {
    pub(super) fn new(
        reader: &'r mut Reader<'a>,
        route: &'r Id,
        allowance: &'r mut Allowance,
        client_certificate: ClientCertificate,
    ) -> Self {
        let unresolved = None;
        let policies = BTreeSet::new();
        Self { reader, route, allowance, client_certificate, widened: None, unresolved, policies }
    }

    pub(super) fn compile(&mut self, spec: &Value) -> Vec<Rule> {
        let rules = list(&spec["rules"]).iter().enumerate();
        rules.map(|(nth, rule)| self.rule(nth, rule)).collect()
    }

    fn rule(&mut self, nth: usize, rule: &Value) -> Rule {
        let matches = list(&rule["matches"]).iter().map(|spec| self.matcher(spec)).collect();
        let action = match self.widened.take() {
            Some(why) => Err(why),
            None => self.action(rule),
        };

        let action = action.unwrap_or_else(|why| {
            let why = format!("The requests of spec.rules[{nth}] get 500: {why}.");
            self.unresolved.get_or_insert_with(|| Fault::new("UnsupportedValue", why));
            let filters = vec![Filter::Respond(StatusCode::INTERNAL_SERVER_ERROR)];
            Action { filters, ..Action::default() }
        });
        Rule { matches, action }
    }

    fn action(&mut self, rule: &Value) -> Result<Action, String> {
        if let Some(field) = EXPERIMENTAL.iter().find(|field| rule.get(field).is_some()) {
            return Err(format!("{field} is not supported"));
        }

        let mut backends = Vec::new();
        for reference in list(&rule["backendRefs"]) {
            let weight = number(&reference["weight"]).unwrap_or(1);
            backends.push(Backend::new(weight, self.target(reference), self.filters(reference)?));
        }

        let mut timeouts = timeouts(&rule["timeouts"])?;
        if self.route.kind == ObjectKind::GrpcRoute {
            timeouts.idle = Some(GRPC_IDLE);
        }
        Ok(Action { filters: self.filters(rule)?, backends, timeouts, ..Action::default() })
    }

    /// `None` for an invalid condition, which the caller replaces by a wider one.
    fn condition<T>(&mut self, compiled: Result<T, String>) -> Option<T> {
        compiled.map_err(|why| _ = self.widened.get_or_insert(why)).ok()
    }

    fn matcher(&mut self, spec: &Value) -> Match {
        let mut matcher = Match::default();
        if self.route.kind == ObjectKind::GrpcRoute {
            matcher.path = self.grpc_method(&spec["method"]);
        } else {
            let path = spec["path"]["value"].as_str().unwrap_or("/");
            matcher.path = match text(&spec["path"], "type") {
                "Exact" => Pattern::exact(path),
                "RegularExpression" => self.path_expression(path),
                _ => Pattern::prefix(path),
            };
            matcher.method = spec["method"].as_str().and_then(|name| self.condition(parsed(name)));
        }

        for header in list(&spec["headers"]) {
            // Of names that differ only in case, the first counts.
            let Some(name) = self.condition::<HeaderName>(parsed(text(header, "name"))) else {
                continue;
            };
            if matcher.headers.iter().all(|(known, _)| *known != name) {
                matcher.headers.push((name, self.value(header)));
            }
        }
        for parameter in list(&spec["queryParams"]) {
            matcher.query.push((text(parameter, "name").to_owned(), self.value(parameter)));
        }
        matcher
    }

    fn grpc_method(&mut self, spec: &Value) -> Pattern {
        let [service, method] = ["service", "method"].map(|field| spec[field].as_str());
        if spec["type"] != "RegularExpression" {
            return Pattern::grpc(service, method);
        }
        let [service, method] = [service, method].map(|part| part.unwrap_or("[^/]+"));
        let compiled =
            Pattern::whole_regex(&format!("/(?:{service})/(?:{method})"), self.allowance);
        self.condition(compiled).unwrap_or_else(|| Pattern::uncompiled(&format!("/{service}")))
    }

    fn path_expression(&mut self, expression: &str) -> Pattern {
        let compiled = Pattern::whole_regex(expression, self.allowance);
        self.condition(compiled).unwrap_or_else(|| Pattern::uncompiled(expression))
    }

    fn value(&mut self, spec: &Value) -> Text {
        if spec["type"] != "RegularExpression" {
            return Text::Exact(text(spec, "value").to_owned());
        }
        let compiled = Text::regex(text(spec, "value"), self.allowance);
        self.condition(compiled).unwrap_or(Text::Any)
    }

    /// The filters of a rule or of a backend.
    fn filters(&mut self, owner: &Value) -> Result<Vec<Filter>, String> {
        let mut filters = Vec::new();
        for spec in list(&owner["filters"]) {
            filters.push(match text(spec, "type") {
                "RequestHeaderModifier" => {
                    Filter::RequestHeaders(headers(&spec["requestHeaderModifier"])?)
                }
                "ResponseHeaderModifier" => {
                    Filter::ResponseHeaders(headers(&spec["responseHeaderModifier"])?)
                }
                "RequestRedirect" => Filter::Redirect(redirect(&spec["requestRedirect"])?),
                "URLRewrite" => Filter::Rewrite {
                    hostname: spec["urlRewrite"]["hostname"].as_str().map(parsed).transpose()?,
                    path: path_modifier(&spec["urlRewrite"]["path"]),
                },
                "RequestMirror" => match self.mirror(&spec["requestMirror"]) {
                    Some(mirror) => mirror,
                    None => continue,
                },
                "CORS" => Filter::Cors(Arc::new(cors(&spec["cors"])?)),
                // It may restrict access, so it must not be skipped.
                other => {
                    let why = format!(
                        "The filter {other} is not supported, so its requests get 500. Remove it."
                    );
                    self.unresolved.get_or_insert_with(|| Fault::new("InvalidKind", why));
                    Filter::Respond(StatusCode::INTERNAL_SERVER_ERROR)
                }
            });
        }
        Ok(filters)
    }

    fn mirror(&mut self, spec: &Value) -> Option<Filter> {
        let fraction = &spec["fraction"];
        Some(Filter::Mirror {
            target: self.target(&spec["backendRef"])?,
            numerator: [&fraction["numerator"], &spec["percent"]]
                .into_iter()
                .find_map(number)
                .unwrap_or(100),
            denominator: number(&fraction["denominator"]).unwrap_or(100),
        })
    }

    fn target(&mut self, reference: &Value) -> Option<Target> {
        self.resolve(reference).map_err(|fault| _ = self.unresolved.get_or_insert(fault)).ok()
    }

    fn resolve(&mut self, reference: &Value) -> Result<Target, Fault> {
        let key = self.reader.follow(self.route, reference, "Service", "InvalidKind")?;
        let not_found = |why: &str| Fault::new("BackendNotFound", format!("Service {key} {why}."));
        let service = self.reader.service(&key);
        let service =
            service.ok_or_else(|| not_found("does not exist. Create it, or correct the name"))?;
        if service.spec.kind == "ExternalName" {
            return Err(not_found(
                "is an ExternalName, which is not supported. Give it an EndpointSlice instead",
            ));
        }

        let number = super::port(reference).unwrap_or_default();
        let protocol = if self.route.kind == ObjectKind::UdpRoute { "UDP" } else { "TCP" };
        let mut ports = service.spec.ports.iter();
        let port = ports.find(|port| port.port == i64::from(number) && port.protocol == protocol);
        let port = port.ok_or_else(|| {
            not_found(&format!(
                "has no {protocol} port {number}. Name the Service's port, not that of its pods"
            ))
        })?;
        let tls = self.tls(&key, &port.name)?;
        Ok(Target::new(key, number, tls))
    }

    fn tls(&mut self, service: &Key, port: &str) -> Result<Option<Arc<BackendTls>>, Fault> {
        if !matches!(self.route.kind, ObjectKind::HttpRoute | ObjectKind::GrpcRoute) {
            return Ok(None);
        }
        let policies = self.reader.policies(service);
        self.policies.extend(policies.naming(service).cloned());
        let Some((key, policy)) = policies.of_port(service, port) else { return Ok(None) };

        let invalid = |what: &str| {
            let why = format!(
                "Service {service} needs TLS, and {what} is not valid. Its status says why."
            );
            Fault::new("InvalidBackendTLS", why)
        };
        let tls = policy.tls.as_ref().map_err(|_| invalid(&format!("BackendTLSPolicy {key}")))?;
        let client_certificate = match &self.client_certificate {
            ClientCertificate::None => return Ok(Some(Arc::clone(tls))),
            ClientCertificate::Secret(secret) => {
                self.reader.certificate(secret, "InvalidBackendTLS")?
            }
            ClientCertificate::Invalid => return Err(invalid("the Gateway's client certificate")),
        };
        let client_certificate = Some(client_certificate);
        Ok(Some(Arc::new(BackendTls { client_certificate, ..BackendTls::clone(tls) })))
    }
}

fn number(value: &Value) -> Option<u32> {
    u32::try_from(value.as_u64()?).ok()
}

/// A method, or the name of a header.
fn parsed<T: std::str::FromStr>(text: &str) -> Result<T, String> {
    text.parse().map_err(|_| not_allowed(text))
}

fn header_value(text: &str) -> Result<HeaderValue, String> {
    HeaderValue::from_bytes(text.as_bytes()).map_err(|_| not_allowed(text))
}

fn not_allowed(text: &str) -> String {
    format!("{text:?} has a character that HTTP does not allow there")
}

fn timeouts(spec: &Value) -> Result<Timeouts, String> {
    let mut timeouts = Timeouts::default();
    for (field, limit) in
        [("request", &mut timeouts.request), ("backendRequest", &mut timeouts.backend_request)]
    {
        let Some(given) = spec[field].as_str() else { continue };
        let duration =
            base::duration::parse(given).ok_or_else(|| format!("{given:?} is not a duration"))?;
        *limit = Some(duration).filter(|duration| *duration > Duration::ZERO);
        timeouts.idle = None;
    }
    Ok(timeouts)
}

fn headers(spec: &Value) -> Result<HeaderModifier, String> {
    let pairs = |field: &str| -> Result<Vec<(HeaderName, HeaderValue)>, String> {
        let pair = |entry| Ok((parsed(text(entry, "name"))?, header_value(text(entry, "value"))?));
        list(&spec[field]).iter().map(pair).collect()
    };
    let remove = list(&spec["remove"]).iter().filter_map(Value::as_str).map(parsed);
    Ok(HeaderModifier {
        set: pairs("set")?,
        add: pairs("add")?,
        remove: remove.collect::<Result<_, _>>()?,
    })
}

fn redirect(spec: &Value) -> Result<Redirect, String> {
    let code = spec["statusCode"].as_u64().unwrap_or(302);
    let status = u16::try_from(code).ok().and_then(|code| StatusCode::from_u16(code).ok());
    Ok(Redirect {
        status: status.ok_or_else(|| format!("{code} is not an HTTP status code"))?,
        scheme: spec["scheme"]
            .as_str()
            .map(|name| if name == "https" { Scheme::Https } else { Scheme::Http }),
        hostname: spec["hostname"].as_str().map(str::to_owned),
        port: super::port(spec),
        path: path_modifier(&spec["path"]),
    })
}

fn path_modifier(spec: &Value) -> Option<PathModifier> {
    let [full, prefix] = ["replaceFullPath", "replacePrefixMatch"]
        .map(|field| spec[field].as_str().map(str::to_owned));
    full.map(PathModifier::Full).or_else(|| prefix.map(PathModifier::Prefix))
}

fn cors(spec: &Value) -> Result<Cors, String> {
    let texts = |field: &str| {
        list(&spec[field]).iter().filter_map(Value::as_str).map(str::to_owned).collect()
    };
    Cors::new(&CorsPolicy {
        origins: texts("allowOrigins"),
        methods: texts("allowMethods"),
        headers: texts("allowHeaders"),
        expose: texts("exposeHeaders"),
        credentials: spec["allowCredentials"] == true,
        max_age: number(&spec["maxAge"]).unwrap_or(5),
    })
}
