//! Tokens and permissions. With a store credential a component has the signing keys and the roles,
//! and decides itself. A node has neither, and asks the API server.

use http::Method;
use jiff::Timestamp;
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::remote::{Remote, path};
use super::{Backend, Route};
use crate::Context;
use crate::rbac::Rbac;
use api::kinds::SERVICE_ACCOUNT;
use api::rbac::Attributes;
use api::table::texts;
use api::user::AUTHENTICATED;
use api::validate::error::{list, text};
use api::{Key, Status};
use pki::jwt::SigningKeys;
use registry::Actor;
use registry::token::{ISSUER, Rejection, Request};

const TOKEN_REVIEWS: &str = "/apis/authentication.k8s.io/v1/tokenreviews";
const ACCESS_REVIEWS: &str = "/apis/authorization.k8s.io/v1/subjectaccessreviews";

impl Backend {
    /// A bound token of a service account, and when it expires: a TokenRequest.
    #[tasks::boxed]
    pub async fn request_token(
        &self,
        keys: &SigningKeys,
        account: &Key,
        request: &Request,
    ) -> Result<(String, Timestamp), Status> {
        match &self.0 {
            Route::Store(registry) => {
                let account = registry.get(&SERVICE_ACCOUNT, account).await?;
                registry.issue_token(keys, &account, request).await
            }
            Route::Api(remote) => remote.request_token(account, request).await,
        }
    }
}

impl Context {
    /// The user whom a bearer token stands for, if it is valid for the API server: a TokenReview.
    #[tasks::boxed]
    pub async fn review_token(
        &self,
        keys: &SigningKeys,
        token: &str,
    ) -> Result<Option<Actor>, Status> {
        let registry = match &self.backend().0 {
            Route::Store(registry) => registry,
            Route::Api(remote) => return remote.review_token(token).await,
        };
        match registry.verify_token(keys, token, &[ISSUER.to_owned()]).await {
            Ok((mut user, _)) => {
                user.groups.push(AUTHENTICATED.to_owned());
                Ok(Some(user))
            }
            Err(Rejection::Invalid(_)) => Ok(None),
            Err(Rejection::Unchecked(status)) => Err(status),
        }
    }

    /// Whether a user may make a request: a SubjectAccessReview.
    #[tasks::boxed]
    pub async fn review_access<'s>(
        &self,
        user: &'s Actor,
        wanted: &'s Attributes<'s>,
    ) -> Result<bool, Status> {
        match &self.backend().0 {
            Route::Store(registry) => {
                let rbac = Rbac::new(self);
                rbac.wait_for(registry.newest_revision().await?).await;
                Ok(rbac.decide(user, wanted).allowed)
            }
            Route::Api(remote) => remote.review_access(user, wanted).await,
        }
    }
}

impl Remote {
    async fn request_token(
        &self,
        account: &Key,
        request: &Request,
    ) -> Result<(String, Timestamp), Status> {
        let mut spec = json!({
            "audiences": request.audiences, "expirationSeconds": request.expiration_seconds,
        });
        if let Some(bound) = &request.bound_object_ref {
            spec["boundObjectRef"] = json!({
                "apiVersion": bound.api_version, "kind": bound.kind,
                "name": bound.name, "uid": bound.uid,
            });
        }
        let status = self.review(&path(&SERVICE_ACCOUNT, account, "token")?, spec).await?;
        let expires = text(&status, "expirationTimestamp").parse().map_err(Status::internal)?;
        Ok((text(&status, "token").to_owned(), expires))
    }

    async fn review_token(&self, token: &str) -> Result<Option<Actor>, Status> {
        let status = self.review(TOKEN_REVIEWS, json!({"token": token})).await?;
        let user = &status["user"];
        Ok((status["authenticated"] == true).then(|| Actor {
            user: text(user, "username").to_owned(),
            uid: text(user, "uid").to_owned(),
            groups: texts(list(&user["groups"])),
            extra: <_>::deserialize(&user["extra"]).unwrap_or_default(),
        }))
    }

    async fn review_access(&self, user: &Actor, wanted: &Attributes<'_>) -> Result<bool, Status> {
        let Actor { user, uid, groups, extra } = user;
        let mut spec = json!({"user": user, "uid": uid, "groups": groups, "extra": extra});
        if let Some(path) = wanted.path {
            spec["nonResourceAttributes"] = json!({"verb": wanted.verb, "path": path});
        } else {
            spec["resourceAttributes"] = json!({
                "verb": wanted.verb, "group": wanted.group,
                "resource": wanted.resource, "subresource": wanted.subresource,
                "namespace": wanted.namespace, "name": wanted.name,
            });
        }
        Ok(self.review(ACCESS_REVIEWS, spec).await?["allowed"] == true)
    }

    /// Posts the `spec` of an object that is never stored, and returns its `status`.
    async fn review(&self, path: &str, spec: Value) -> Result<Value, Status> {
        Ok(self.json(Method::POST, path, &json!({"spec": spec})).await?["status"].clone())
    }
}
