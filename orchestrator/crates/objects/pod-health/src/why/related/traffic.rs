//! What the reverse proxy has seen of the requests of an Ingress or a route. Pure.

use std::collections::BTreeSet;

use jiff::Timestamp;
use object_model::Object;
use object_model::observed::{FailureReason, RouteFailure};

use crate::namespace;
use crate::why::remedy::{edit, target};
use crate::why::{Explanation, Finding, Level, Step};

/// After so many seconds without a request, the cause of a failure may be mended.
const FRESH_SECONDS: i64 = 60;
/// A failure between successes counts if it is so frequent, and so many seconds old at most.
const INTERMITTENT_COUNT_MIN: u64 = 3;
const INTERMITTENT_SECONDS: i64 = 10;

/// `failures` has the newest first.
pub(in crate::why) fn examine(
    route: &Object,
    failures: &[RouteFailure],
    now: Timestamp,
    explanation: &mut Explanation,
) {
    // An earlier object may have had the same name.
    let created = route.creation_timestamp().map_or(0, Timestamp::as_second);
    let is_misconfigured = explanation.findings.iter().any(|finding| {
        finding.level == Level::Fault && matches!(finding.step, Step::Rule | Step::Service)
    });
    let mut seen = BTreeSet::new();
    for failure in failures.iter().filter(|failure| failure.last_seen >= created) {
        let age = (now.as_second() - failure.last_seen).max(0);
        let level = level(failure, age);
        if level == Level::Clear || !seen.insert((&failure.path, failure.status, &failure.service))
        {
            continue;
        }
        // The proxy's own answers only repeat what is wrong with the route.
        if is_misconfigured
            && matches!(failure.reason, FailureReason::NoEndpoint | FailureReason::InvalidRule)
        {
            continue;
        }

        let RouteFailure { path, status, cause, count, .. } = failure;
        let subject = if failure.succeeded_since { "Some requests" } else { "The last requests" };
        let cause = format!("{subject} for {path} got {status}: {cause}.");
        let endpoint = failure.endpoint.map(|it| format!(" at {it}")).unwrap_or_default();
        let detail = format!(
            "Failures{endpoint}: {count}, the last {} ago.",
            object_model::time::human(age)
        );
        let finding = Finding::with_remedies(cause, Vec::from_iter(remedy(route, failure)));
        let finding = finding.with([detail]).guessing(guess(route, failure));
        explanation.add(finding.rated(level).at(Step::Response));
    }
    if seen.is_empty() {
        explanation.pass(Step::Response, "the proxy has no lasting failure in the last 15 minutes");
    }
}

fn level(failure: &RouteFailure, age: i64) -> Level {
    use FailureReason as Reason;

    if failure.endpoints_changed || failure.rule_reloaded {
        return Level::Clear;
    }
    if failure.succeeded_since {
        let is_of_backend = matches!(
            failure.reason,
            Reason::BackendError | Reason::BadResponse | Reason::ResponseTimeout
        );
        let recurs = failure.count >= INTERMITTENT_COUNT_MIN && age <= INTERMITTENT_SECONDS;
        return if is_of_backend && recurs { Level::Doubt } else { Level::Clear };
    }
    match failure.reason {
        // Any client can cause these, also where all is well.
        Reason::BadRequest if failure.status != 413 => Level::Clear,
        Reason::Denied if failure.status == 401 => Level::Note,
        Reason::Denied | Reason::BadRequest | Reason::ClientLeft | Reason::NotFound => {
            if age <= FRESH_SECONDS { Level::Doubt } else { Level::Note }
        }
        _ if age <= FRESH_SECONDS => Level::Fault,
        // The sockets of the pods show whether this still holds.
        Reason::ConnectFailed if failure.cause.contains("refused") => Level::Note,
        _ => Level::Doubt,
    }
}

fn remedy(route: &Object, failure: &RouteFailure) -> Option<String> {
    use FailureReason as Reason;

    let service = failure.service.as_deref().and_then(|service| service.split_once('/'));
    let (home, service) = service.unwrap_or_else(|| (namespace(route), "NAME"));
    Some(match failure.reason {
        // The explanation of the Service says why it has none.
        Reason::NoEndpoint => return None,
        Reason::ConnectFailed => {
            format!("Check on which address and port the endpoints of Service {service} listen.")
        }
        Reason::ConnectTimeout => "Check that the masters reach the endpoint's machine.".to_owned(),
        Reason::BadRequest if route.kind() == "Ingress" => {
            let annotate = advice::command!(
                "annotate {} -n {} --overwrite nginx.ingress.kubernetes.io/proxy-body-size=100m",
                target(route),
                namespace(route)
            );
            format!("Allow larger bodies: {annotate}")
        }
        Reason::Denied => format!("If that client should pass, change the guard: {}", edit(route)),
        Reason::AuthenticationFailed => {
            format!("Check that the server of auth-url answers: {}", edit(route))
        }
        Reason::InvalidRule | Reason::BadRequest => format!("Correct the rule: {}", edit(route)),
        Reason::Overloaded => "Lower the load, or add a master.".to_owned(),
        Reason::BadResponse
        | Reason::ResponseTimeout
        | Reason::NotFound
        | Reason::BackendError
        | Reason::ClientLeft
        | Reason::Other => {
            let logs = advice::command!("logs service/{} -n {}", service, home);
            format!("Read the backend's log: {logs}")
        }
    })
}

fn guess(route: &Object, failure: &RouteFailure) -> Option<&'static str> {
    use FailureReason as Reason;

    let is_ingress = route.kind() == "Ingress";
    let protocol = route.annotation("nginx.ingress.kubernetes.io/backend-protocol");
    let rewrites = route.annotation("nginx.ingress.kubernetes.io/rewrite-target").is_some();
    let is_unreached =
        ["refused", "unreachable", "route"].iter().any(|it| failure.cause.contains(it));

    Some(match failure.reason {
        Reason::ConnectFailed if is_unreached => return None,
        Reason::ConnectFailed | Reason::BadResponse if protocol.is_some_and(|it| it != "HTTP") => {
            "the backend speaks plain HTTP, and the annotation backend-protocol is wrong."
        }
        Reason::BadResponse if is_ingress => {
            "the backend speaks only TLS, and needs the annotation \
             nginx.ingress.kubernetes.io/backend-protocol=HTTPS."
        }
        Reason::ConnectFailed | Reason::BadResponse => {
            "the backend's protocol is not that of appProtocol or a BackendTLSPolicy."
        }
        Reason::ResponseTimeout if is_ingress => {
            "the backend needs more time than nginx.ingress.kubernetes.io/proxy-read-timeout gives it."
        }
        Reason::ResponseTimeout => "the backend needs more time than the rule's timeouts give it.",
        Reason::NotFound if rewrites => "the annotation rewrite-target rewrites the path wrongly.",
        Reason::NotFound if is_ingress => {
            "the backend expects another path, and needs the annotation rewrite-target."
        }
        Reason::NotFound => "the backend expects another path, and needs a URLRewrite filter.",
        _ => return None,
    })
}
