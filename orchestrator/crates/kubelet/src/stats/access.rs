//! Authorization of scrapers: service accounts whose roles allow `get` on `nodes/metrics` or
//! `nodes/stats`, as those of metrics-server and Prometheus do.

use http::header::AUTHORIZATION;
use http::{HeaderMap, StatusCode};

use crate::Shared;
use api::rbac::Attributes;
use api::user::AUTHENTICATED;
use client::rbac::Rbac;
use registry::token::{ISSUER, Rejection};

/// Refuses unless the bearer of a request may read this subresource of the node.
pub(crate) async fn authorize(
    shared: &Shared,
    headers: &HeaderMap,
    subresource: &str,
) -> Result<(), (StatusCode, String)> {
    let unknown = || (StatusCode::UNAUTHORIZED, "Unauthorized".to_owned());
    let unchecked = |status: api::Status| (StatusCode::INTERNAL_SERVER_ERROR, status.message);
    let token =
        headers.get(AUTHORIZATION).and_then(|header| header.to_str().ok()?.strip_prefix("Bearer "));
    let (config, token) = (&shared.config, token.ok_or_else(unknown)?.trim());
    let mut user =
        match shared.registry().verify_token(&config.token_keys, token, &[ISSUER.to_owned()]).await
        {
            Ok((user, _)) => user,
            Err(Rejection::Invalid(_)) => return Err(unknown()),
            Err(Rejection::Unchecked(status)) => return Err(unchecked(status)),
        };
    user.groups.push(AUTHENTICATED.to_owned());
    let rbac = Rbac::new(&config.context);
    rbac.wait_for(shared.registry().newest_revision().await.map_err(unchecked)?).await;
    let wanted = Attributes {
        verb: "get",
        resource: "nodes",
        subresource,
        name: &config.node_name,
        ..Attributes::default()
    };
    if rbac.decide(&user, &wanted).allowed {
        return Ok(());
    }
    let what = format!("verb=get, resource=nodes, subresource(s)=[{subresource}]");
    Err((StatusCode::FORBIDDEN, format!("Forbidden (user={}, {what})", user.user)))
}
