//! Chooses one of a rule's backends. Pure.

use std::sync::Arc;

use http::HeaderMap;

use super::headers;
use super::model::{Action, Backend, Target};
use super::upstream::Endpoints;

impl Target {
    pub(super) fn current(&self) -> Arc<Endpoints> {
        self.resolved.get().map(|backend| backend.current()).unwrap_or_default()
    }
}

pub(super) fn by_weight(backends: &[Backend], random: u64) -> Option<&Backend> {
    let total: u64 = backends.iter().map(|backend| u64::from(backend.weight)).sum();
    let mut left = random.checked_rem(total)?;
    backends.iter().find(|backend| {
        let is_chosen = left < u64::from(backend.weight);
        left = left.saturating_sub(backend.weight.into());
        is_chosen
    })
}

/// A backend with its endpoints.
pub(super) struct Choice<'a> {
    pub(super) backend: &'a Backend,
    pub(super) target: &'a Target,
    pub(super) endpoints: Arc<Endpoints>,
    /// The endpoint that the client's cookie names.
    pub(super) sticky: Option<usize>,
}

impl<'a> Choice<'a> {
    fn of(backend: &'a Backend) -> Option<Self> {
        let target = backend.target.as_ref()?;
        Some(Self { backend, target, endpoints: target.current(), sticky: None })
    }

    /// The client's cookie decides, then a canary that has endpoints, then the weights. `None` if
    /// that leads to no valid backend.
    pub(super) fn new(
        action: &'a Action,
        headers: &HeaderMap,
        random: impl Fn() -> u32,
    ) -> Option<Self> {
        let cookie = action.affinity.as_ref().and_then(|it| headers::cookie(headers, &it.name));
        if let Some(id) = cookie {
            for choice in action.backends.iter().filter_map(Self::of) {
                let sticky = choice.endpoints.endpoints.iter().position(|it| it.id == id);
                if sticky.is_some() {
                    return Some(Self { sticky, ..choice });
                }
            }
        }

        if let [only] = &action.backends[..] {
            return if only.weight > 0 { Self::of(only) } else { None };
        }

        let takes =
            |it: &&Backend| it.canary.as_ref().is_some_and(|it| it.takes(headers, random()));
        let mut canaries = action.backends.iter().filter(takes).filter_map(Self::of);
        canaries
            .find(|canary| !canary.endpoints.endpoints.is_empty())
            .or_else(|| Self::of(by_weight(&action.backends, random().into())?))
    }
}
