//! Tokens and permissions on a node, which has neither signing keys nor roles and asks the API server.

use http::Method;
use jiff::Timestamp;
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::remote::{Remote, path};
use api::kinds::SERVICE_ACCOUNT;
use api::rbac::Attributes;
use api::table::texts;
use api::token::Request;
use api::user::Actor;
use api::validate::error::{list, text};
use api::{Key, Status};

const TOKEN_REVIEWS: &str = "/apis/authentication.k8s.io/v1/tokenreviews";
const ACCESS_REVIEWS: &str = "/apis/authorization.k8s.io/v1/subjectaccessreviews";

impl Remote {
    pub(super) async fn post_token_request(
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

    pub(super) async fn post_token_review(&self, token: &str) -> Result<Option<Actor>, Status> {
        let status = self.review(TOKEN_REVIEWS, json!({"token": token})).await?;
        if status["authenticated"] != true {
            return Ok(None);
        }

        let user = &status["user"];
        Ok(Some(Actor {
            user: text(user, "username").to_owned(),
            uid: text(user, "uid").to_owned(),
            groups: texts(list(&user["groups"])),
            extra: <_>::deserialize(&user["extra"]).unwrap_or_default(),
        }))
    }

    pub(super) async fn post_access_review(
        &self,
        user: &Actor,
        wanted: &Attributes<'_>,
    ) -> Result<bool, Status> {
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
