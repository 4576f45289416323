//! Health: of this server at `/livez`, `/healthz` and `/readyz`, and of the control plane in
//! `componentstatuses`. `/metrics/slis` tells how the checks have turned out.

use std::time::Duration;

use http::{Response, StatusCode};
use serde_json::json;
use tokio::time::timeout;

use super::dispatch::{AuthorizedRequest, Server};
use super::negotiate::Form;
use super::options;
use super::present::ResponseFormat;
use super::respond::{self, Body};
use super::route::Query;
use api::kinds::COMPONENT_STATUS;
use api::{Key, Object, Status};
use store_client::Trouble;

const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
const NO_STORE: &str = "the store does not answer";
const TEXT: &str = "text/plain; charset=utf-8";

#[derive(Clone, Copy)]
enum Check {
    Ping,
    /// The store answers a read, and has taken the latest writes.
    Store,
    /// The master has not stood down for a full disk.
    Disk,
    Roles,
    /// The server has not begun to stop.
    Shutdown,
    /// The component of this name runs.
    Running(&'static str),
}

/// Readiness needs all of them, liveness only the first.
const CHECKS: [(&str, Check); 5] = [
    ("ping", Check::Ping),
    ("etcd", Check::Store),
    ("disk", Check::Disk),
    ("poststarthook/rbac/bootstrap-roles", Check::Roles),
    ("shutdown", Check::Shutdown),
];

const COMPONENTS: [(&str, Check); 3] = [
    ("controller-manager", Check::Running("controllers")),
    ("etcd-0", Check::Store),
    ("scheduler", Check::Running("scheduler")),
];

impl Check {
    async fn run(self, server: &Server) -> Result<(), String> {
        match self {
            Self::Ping => Ok(()),
            Self::Store => check_store(server).await,
            Self::Disk => match server.quorum.trouble() {
                Some(why @ Trouble::DiskFull) => Err(why.to_string()),
                _ => Ok(()),
            },
            Self::Shutdown if server.leaving.is_cancelled() => {
                Err("process is shutting down".into())
            }
            Self::Shutdown => Ok(()),
            Self::Roles => {
                let waited = timeout(CHECK_TIMEOUT, server.authorizer.bootstrapped()).await;
                waited.map(drop).map_err(|_| "not finished".into())
            }
            Self::Running(name) => {
                match timeout(CHECK_TIMEOUT, server.registry.is_running(name)).await {
                    Ok(Ok(true)) => Ok(()),
                    Ok(Ok(false)) => Err("no instance is running".into()),
                    _ => Err(NO_STORE.into()),
                }
            }
        }
    }
}

async fn check_store(server: &Server) -> Result<(), String> {
    let trouble = server.quorum.trouble().filter(|trouble| *trouble != Trouble::DiskFull);
    if let Some(why) = server.quorum.refusal().or_else(|| Some(trouble?.to_string())) {
        return Err(why);
    }
    // A linearizable read, which only a leader with a quorum can answer.
    match timeout(CHECK_TIMEOUT, server.registry.newest_revision()).await {
        Ok(Ok(_)) => Ok(()),
        _ => Err(NO_STORE.into()),
    }
}

/// Answers `/metrics/slis`.
pub(super) fn slis(server: &Server) -> Response<Body> {
    respond::bytes(StatusCode::OK, metrics::CONTENT_TYPE, server.checks.page().into_text())
}

/// The health endpoints, and the checks below them.
pub(super) fn paths() -> impl Iterator<Item = String> {
    metrics::HEALTH_ENDPOINTS.into_iter().flat_map(|endpoint| {
        let checks = CHECKS.map(|(name, _)| format!("/{endpoint}/{name}"));
        checks.into_iter().chain([format!("/{endpoint}")])
    })
}

/// Answers a health endpoint, or one check below it.
pub(super) async fn probe(server: &Server, path: &str, query: &Query) -> Response<Body> {
    let path = path.trim_matches('/');
    let (endpoint, only) = path.split_once('/').unwrap_or((path, ""));
    let checks_all =
        endpoint == "readyz" || (endpoint == "healthz" && server.compatibility.is_bare);
    let mut lines = Vec::new();
    let mut failed = false;
    for (name, check) in CHECKS {
        let is_default = checks_all || matches!(check, Check::Ping);
        if query.all("exclude").any(|excluded| excluded == name) {
            lines.push(format!("[+]{name} excluded: ok\n"));
        } else if name == only || (only.is_empty() && is_default) {
            let outcome = check.run(server).await;
            server.checks.record(name, endpoint, outcome.is_ok());
            failed |= outcome.is_err();
            lines.push(match outcome {
                Ok(()) => format!("[+]{name} ok\n"),
                Err(why) => format!("[-]{name} failed: {why}\n"),
            });
        }
    }
    let (code, text) = match lines.concat() {
        none if none.is_empty() => (StatusCode::NOT_FOUND, "404 page not found\n".to_owned()),
        all if failed => {
            (StatusCode::INTERNAL_SERVER_ERROR, format!("{all}{endpoint} check failed\n"))
        }
        all if query.flag("verbose") => (StatusCode::OK, format!("{all}{endpoint} check passed\n")),
        _ => (StatusCode::OK, "ok".to_owned()),
    };
    respond::bytes(code, TEXT, text)
}

/// Answers a get or a list of `componentstatuses`.
pub(super) async fn components(
    server: &Server,
    request: &AuthorizedRequest,
) -> Result<Response<Body>, Status> {
    let kind = &*COMPONENT_STATUS;
    let format = ResponseFormat::of(request, &[Form::Object, Form::Table, Form::Partial])?;
    let selector = options::list(kind, &request.query)?.selector;
    let mut found = Vec::new();
    for (name, check) in COMPONENTS {
        let mut component = Object::new(kind, &Key::cluster(name));
        if request
            .target
            .name
            .as_ref()
            .map_or_else(|| selector.matches(&component), |wanted| wanted == name)
        {
            let condition = match check.run(server).await {
                Ok(()) => json!({"type": "Healthy", "status": "True", "message": "ok"}),
                Err(why) => json!({"type": "Healthy", "status": "False", "error": why}),
            };
            component.set("/conditions", [condition]);
            found.push(component);
        }
    }
    format.computed(kind, request.target.name.as_deref(), found.into_iter())
}
