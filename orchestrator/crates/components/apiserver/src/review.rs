//! Virtual resources, which are posted and never stored: token and access reviews, token requests,
//! evictions and bindings.

use http::{Response, StatusCode};
use serde_json::{Value, json};

use super::dispatch::{AuthorizedRequest, Server};
use super::negotiate::Form;
use super::respond::{self, Body};
use super::route::Target;
use super::{eviction, present, resource, token};
use api::kinds::strategy::{KindStrategy, impl_defaults};
use api::kinds::{POD, Resource, SERVICE_ACCOUNT};
use api::rbac::Attributes;
use api::status::{aggregate, success};
use api::table::texts;
use api::time;
use api::validate::error::{Causes, Path, list, text};
use api::{FieldSelector, Key, Kind, Object, Status};
use registry::token::Rejection;
use registry::{Actor, WriteOptions};

/// The virtual resources.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Review {
    SelfSubject,
    Token,
    LocalAccess,
    SelfAccess,
    SelfRules,
    Access,
    TokenRequest,
    Eviction,
    /// Assigns a pod to a node.
    Binding,
}

impl KindStrategy for Review {
    fn resource(&self) -> Resource {
        let who = |kind, plural| Resource::new("authentication.k8s.io", kind, plural);
        let what = |kind, plural| Resource::new("authorization.k8s.io", kind, plural);
        let resource = match self {
            Self::SelfSubject => who("SelfSubjectReview", "selfsubjectreviews"),
            Self::Token => who("TokenReview", "tokenreviews"),
            Self::LocalAccess => what("LocalSubjectAccessReview", "localsubjectaccessreviews"),
            Self::SelfAccess => what("SelfSubjectAccessReview", "selfsubjectaccessreviews"),
            Self::SelfRules => what("SelfSubjectRulesReview", "selfsubjectrulesreviews"),
            Self::Access => what("SubjectAccessReview", "subjectaccessreviews"),
            Self::TokenRequest => who("TokenRequest", "tokenrequests"),
            Self::Eviction => Resource::new("policy", "Eviction", "evictions"),
            Self::Binding => Resource::new("", "Binding", "bindings"),
        };
        let namespaced =
            matches!(self, Self::LocalAccess | Self::TokenRequest | Self::Eviction | Self::Binding);
        Resource { namespaced, verbs: &["create"], ..resource }
    }
}

impl_defaults!(
    Review: Scheme, CreateStrategy, UpdateStrategy, DeleteStrategy, Validation, Allocation,
    TableConvertor
);

/// The virtual resources that are not sub-resources, as discovery lists them.
static RESOURCES: std::sync::LazyLock<[(Review, Kind); 7]> = std::sync::LazyLock::new(|| {
    use Review::{Access, LocalAccess, SelfAccess, SelfRules, SelfSubject, Token};
    [SelfSubject, Token, LocalAccess, SelfAccess, SelfRules, Access, Review::Binding]
        .map(|review| (review, Kind::new(review)))
});

/// The kinds that are served and not stored.
pub(crate) fn kinds() -> impl Iterator<Item = &'static Kind> {
    RESOURCES.iter().map(|(_, kind)| kind)
}

/// The virtual kinds of one group and version.
pub(crate) fn in_group<'a>(group: &str, version: &str) -> Vec<&'a Kind> {
    kinds().filter(|kind| kind.group == group && kind.version == version).collect()
}

impl Review {
    /// The virtual resource at a path, if any.
    pub(crate) fn at(target: &Target) -> Option<Self> {
        let gvr = (&*target.group, &*target.version, &*target.resource);
        let within = target.namespace.is_some();
        match (gvr, target.subresource.as_deref()) {
            (("", "v1", "serviceaccounts"), Some("token")) if within => Some(Self::TokenRequest),
            (("", "v1", "pods"), Some("eviction")) if within => Some(Self::Eviction),
            (("", "v1", "pods"), Some("binding")) if within => Some(Self::Binding),
            (_, Some(_)) => None,
            (_, None) => RESOURCES.iter().find_map(|(review, kind)| {
                let here = kind.plural == target.resource
                    && kind.group == target.group
                    && kind.version == target.version;
                (here && kind.namespaced == within).then_some(*review)
            }),
        }
    }

    /// Runs admission on a binding, an eviction or a token request. Reviews skip admission.
    async fn admit(
        self,
        server: &Server,
        request: &AuthorizedRequest,
        mut sent: Object,
        options: &WriteOptions,
    ) -> Result<Object, Status> {
        let AuthorizedRequest { actor, target, .. } = request;
        let registry = &server.registry;
        let (kind, subresource) = match (self, target.subresource.as_deref()) {
            (Self::Binding, None) => (Kind::new(self), ""),
            (_, None) => return Ok(sent),
            (Self::TokenRequest, Some(subresource)) => (SERVICE_ACCOUNT.clone(), subresource),
            (_, Some(subresource)) => (POD.clone(), subresource),
        };
        let name = target.name.clone().unwrap_or_else(|| sent.name().to_owned());
        let key = Key { namespace: target.namespace.clone(), name };
        sent.set("/metadata/namespace", key.namespace.clone());
        registry.check_namespace(&kind, &Object::new(&kind, &key)).await?;
        if self != Self::TokenRequest {
            server.authorizer.restrict_pod(actor, &key, self == Self::Eviction).await?;
        }
        if subresource == "binding" {
            // `create_binding` calls the hooks, as it does for the scheduler's bindings.
            return Ok(sent);
        }
        Box::pin(registry.admit_subresource(actor, &kind, &key, subresource, sent, options)).await
    }

    pub(crate) async fn handle(
        self,
        server: &Server,
        request: AuthorizedRequest,
    ) -> Result<Response<Body>, Status> {
        if request.verb != "create"
            || request.target.name.is_some() != request.target.subresource.is_some()
        {
            return Err(Status::no_such_method());
        }
        let (_, encoding) = request.form(&[Form::Protobuf, Form::Object])?;
        let kind = Kind::new(self);
        let (object, options) = resource::posted(&kind, &request)?;
        let mut object = Box::pin(self.admit(server, &request, object, &options)).await?;
        object.fields_mut().entry("metadata").or_insert_with(|| json!({}));
        match self {
            Self::TokenRequest => token::issue(server, &request, &kind, &mut object).await?,
            Self::Eviction => {
                Box::pin(eviction::evict(server, &request, &object, options.dry_run)).await?;
                *object.as_value_mut() = success(201);
            }
            Self::Binding => {
                if request.target.name.as_ref().is_some_and(|name| name != object.name()) {
                    let why = "name in URL does not match name in Binding object";
                    return Err(Status::bad_request(why));
                }
                server.registry.create_binding(&request.actor, object.clone(), &options).await?;
                *object.as_value_mut() = success(201);
            }
            Self::SelfSubject => {
                object.set("/metadata/creationTimestamp", time::seconds(jiff::Timestamp::now()));
                object.set("/status", json!({"userInfo": *request.actor}));
            }
            Self::Token => object.set("/status", authenticate(server, &object).await?),
            Self::SelfRules => object.set("/status", rules(server, &request.actor, &object).await?),
            Self::SelfAccess | Self::LocalAccess | Self::Access => {
                let user =
                    if self == Self::SelfAccess { request.actor } else { subject(&object).into() };
                check(&object, &user, request.target.namespace.as_deref())
                    .into_result(&kind, "")?;
                if let Some(namespace) = &request.target.namespace {
                    object.set("/metadata/namespace", namespace.as_str());
                }
                object.set("/status", access(server, &user, &object.as_value()["spec"]).await?);
            }
        }
        let answer = present::whole(&kind, object);
        let mut response = respond::value(StatusCode::CREATED, &answer, encoding);
        respond::warn(&mut response, &options.warnings.take());
        Ok(response)
    }
}

async fn authenticate(server: &Server, review: &Object) -> Result<Value, Status> {
    let token = review.text("/spec/token").unwrap_or_default();
    if token.is_empty() {
        return Err(Status::bad_request("token is required for TokenReview in authentication"));
    }
    let mut audiences = texts(review.items("/spec/audiences"));
    if audiences.is_empty() {
        audiences.clone_from(&server.tokens.keys.issuers().audiences);
    }
    match server.tokens.review(token.trim(), &audiences).await {
        Ok((user, common)) => Ok(json!({"authenticated": true, "user": user, "audiences": common})),
        Err(Rejection::Invalid(why)) => {
            let errors = ["invalid bearer token".to_owned(), why];
            Ok(json!({"user": {}, "error": aggregate(&errors)}))
        }
        Err(Rejection::Unchecked(status)) => Err(status),
    }
}

async fn rules(server: &Server, user: &Actor, review: &Object) -> Result<Value, Status> {
    let namespace = review.text("/spec/namespace").unwrap_or_default();
    if namespace.is_empty() {
        return Err(Status::bad_request("no namespace on request"));
    }
    let (rules, mut errors) = server.authorizer.rules(user, namespace).await?;
    let incomplete = user.node().is_some();
    if incomplete {
        errors.insert(0, "node authorizer does not support user rule resolution".into());
    }
    let (objects, paths): (Vec<_>, Vec<_>) = rules.iter().partition(|rule| rule.paths.is_empty());
    let mut status =
        json!({"resourceRules": objects, "nonResourceRules": paths, "incomplete": incomplete});
    if !errors.is_empty() {
        status["evaluationError"] = aggregate(&errors).into();
    }
    Ok(status)
}

/// The user that a review asks about, with the fields that authorizers use.
fn subject(review: &Object) -> Actor {
    let user = review.text("/spec/user").unwrap_or_default().to_owned();
    Actor { user, groups: texts(review.items("/spec/groups")), ..Actor::default() }
}

/// Validates an access review. `local` is the namespace of a LocalSubjectAccessReview.
fn check(review: &Object, user: &Actor, local: Option<&str>) -> Causes {
    let mut causes = Causes::default();
    let path = Path::root("spec");
    let spec = &review.as_value()["spec"];
    let resource = &spec["resourceAttributes"];
    let other = &spec["nonResourceAttributes"];
    if resource.is_null() == other.is_null() {
        let why = "exactly one of nonResourceAttributes or resourceAttributes must be specified";
        causes.invalid(&path, other.clone(), why);
    }
    if user.user.is_empty() && user.groups.is_empty() {
        causes.invalid(&path.child("user"), "", "at least one of user or group must be specified");
    }
    if !review.name().is_empty() {
        causes.invalid_field(review.as_value(), "metadata", &Path::root(""), "must be empty");
    }
    for field in ["fieldSelector", "labelSelector"] {
        let Some(selector) = resource.get(field).filter(|value| !value.is_null()) else { continue };
        let path = path.child("resourceAttributes").child(field);
        match (text(selector, "rawSelector"), list(&selector["requirements"])) {
            ("", []) => {
                let why =
                    format!("when {path} is specified, requirements or rawSelector is required");
                causes.required(&path.child("requirements"), &why);
            }
            ("", _) | (_, []) => {}
            (raw, _) => {
                let why = "may not specified at the same time as requirements";
                causes.invalid(&path.child("rawSelector"), raw, why);
            }
        }
    }
    let namespace = text(resource, "namespace");
    if local.is_some() && !other.is_null() {
        let why = "disallowed on this kind of request";
        causes.invalid(&path.child("nonResourceAttributes"), other.clone(), why);
    } else if local.is_some_and(|local| local != namespace) {
        let field = path.child("resourceAttributes.namespace");
        causes.invalid(&field, namespace, "must match metadata.namespace");
    }
    causes
}

async fn access(server: &Server, user: &Actor, spec: &Value) -> Result<Value, Status> {
    let other = Some(&spec["nonResourceAttributes"]).filter(|other| !other.is_null());
    let field = |name| text(other.unwrap_or_else(|| &spec["resourceAttributes"]), name);
    let selector = &spec["resourceAttributes"]["fieldSelector"];
    let raw = FieldSelector::parse(&POD, text(selector, "rawSelector")).unwrap_or_default();
    let attributes = Attributes {
        verb: field("verb"),
        group: field("group"),
        resource: field("resource"),
        subresource: field("subresource"),
        namespace: field("namespace"),
        name: field("name"),
        node: selected_node(selector).or_else(|| raw.required("spec.nodeName")).unwrap_or_default(),
        path: other.map(|_| field("path")),
    };
    let decision = server.authorizer.decide(user, &attributes).await?;
    let mut status = json!({"allowed": decision.allowed});
    if !decision.reason.is_empty() {
        status["reason"] = decision.reason.into();
    }
    Ok(status)
}

/// The single node that a review's field selector requires.
fn selected_node(selector: &Value) -> Option<&str> {
    let mut terms = list(&selector["requirements"]).iter();
    let term = terms.find(|term| term["key"] == "spec.nodeName" && term["operator"] == "In")?;
    let [node] = list(&term["values"]) else { return None };
    node.as_str()
}
