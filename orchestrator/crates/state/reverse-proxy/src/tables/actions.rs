//! Compiles a path of an Ingress, with its annotations and its canary, into the model. Pure.

use std::sync::Arc;

use api::Key;

use crate::message::failure::CAUSE_BYTES_MAX;
use crate::rules::annotations::Options;
use crate::rules::basic_auth::BasicAuth;
use crate::rules::model::{
    Action, Backend, Filter, Match, Origin, PathModifier, RouteKind, Target, Timeouts,
};
use crate::rules::selectors::Affinity;
use crate::tables::matching::Handler;
use crate::tables::route::Route;

pub(crate) fn compile(route: &Route) -> Handler {
    let options = &route.ingress.options;
    let path = &route.rule.path;
    let mut backends = vec![Backend::new(1, Some(target(route, options)), Vec::new())];
    // A canary has no guards of its own, so it is closed while those of the route are broken.
    if let Some(canary) = &route.canary
        && refusal(route).is_none()
    {
        backends.push(Backend {
            canary: canary.ingress.options.canary.clone(),
            ..Backend::new(0, Some(target(canary, options)), Vec::new())
        });
    }

    let own = path.text.as_str();
    let cookie_path =
        if options.is_regex(own) || path.is_expression() || own.is_empty() { "/" } else { own };
    let action = Action {
        filters: filters(route),
        backends,
        timeouts: Timeouts {
            connect: options.connect_timeout,
            idle: Some(options.timeout),
            ..Timeouts::default()
        },
        retry: None,
        body_bytes_max: options.body_bytes_max,
        buffering: options.buffering,
        affinity: options.affinity.clone().map(|affinity| Affinity {
            path: affinity.path.or_else(|| Some(cookie_path.to_owned())),
            ..affinity
        }),
    };

    let origin = Origin { kind: RouteKind::Ingress, key: route.ingress.source.meta.key() };
    let condition = Match { path: path.clone(), ..Match::default() };
    Handler {
        is_logged: options.is_logged,
        ..Handler::new(Arc::new(origin), condition, Arc::new(action))
    }
}

/// Why the route answers 503 in place of its backend.
fn refusal(route: &Route) -> Option<String> {
    if route.ingress.options.auth.is_some()
        && route.users.is_none()
        && route.ingress.error.is_none()
    {
        return Some("the Secret with the passwords is missing or invalid".to_owned());
    }
    let error = route.ingress.error.as_ref()?;
    Some(error[..error.floor_char_boundary(CAUSE_BYTES_MAX)].to_owned())
}

/// The builder has resolved the Service and its port.
fn target(route: &Route, options: &Options) -> Target {
    let name = route.rule.backend.service.as_ref().map_or("", |service| &service.name);
    Target {
        protocol: options.protocol,
        resolved: Arc::clone(&route.backend).into(),
        ..Target::new(Key::namespaced(&route.ingress.source.meta.namespace, name), 0, None)
    }
}

fn filters(route: &Route) -> Vec<Filter> {
    let options = &route.ingress.options;
    let path = &route.rule.path.text;
    let is_forced = options.force_ssl_redirect;
    let rewrite = options.rewrite.clone().filter(|to| !path.is_empty() && to != path);
    let basic_auth = options.auth.as_ref().zip(route.users.clone());
    let filters = [
        options.source_ranges.clone().map(Filter::SourceRanges),
        (is_forced || options.ssl_redirect).then_some(Filter::HttpsRedirect { is_forced }),
        options.hsts.then_some(Filter::StrictTransport),
        options.redirect.clone().map(|(status, to)| Filter::RedirectTo(status, to)),
        options.app_root.clone().map(Filter::AppRoot),
        options.forwarded_prefix.clone().map(Filter::ForwardedPrefix),
        (rewrite.is_some() || options.upstream_host.is_some()).then(|| Filter::Rewrite {
            hostname: options.upstream_host.clone(),
            path: rewrite.map(PathModifier::Groups),
        }),
        options.cors.clone().map(Filter::Cors),
        basic_auth.map(|(auth, users)| {
            Filter::BasicAuth(BasicAuth { users, challenge: auth.challenge.clone() })
        }),
        options.external_auth.clone().map(Filter::ExternalAuth),
        refusal(route).map(Filter::Unavailable),
    ];
    filters.into_iter().flatten().collect()
}
