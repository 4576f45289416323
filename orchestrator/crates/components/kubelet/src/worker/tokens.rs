//! The service-account tokens in a pod's volumes, and when each is renewed.

use std::collections::BTreeMap;

use super::ManagedPod;
use super::clock::now_ms;
use api::kinds::POD;
use api::token::{BoundObject, Request};
use api::{Key, Status};
use pod_spec::references::{Token, tokens};

/// No token is kept for longer, however long it lasts.
const AGE_MAX_MS: i64 = 24 * 3600 * 1000;
/// Retry interval after a failed token request.
const RETRY_MS: i64 = 5_000;

/// The tokens of one pod.
#[derive(Default)]
pub(super) struct Tokens(BTreeMap<Token, Held>);

/// A token, or why it could not be fetched, with its times.
struct Held {
    token: Result<String, String>,
    renew_ms: i64,
    expires_ms: i64,
}

impl Tokens {
    /// When the next token is to be renewed.
    pub(super) fn due_ms(&self) -> Option<i64> {
        self.0.values().map(|held| held.renew_ms).min()
    }

    /// Each token, or why there is none.
    pub(super) fn current(&self) -> BTreeMap<Token, Result<String, String>> {
        self.0.iter().map(|(wanted, held)| (wanted.clone(), held.token.clone())).collect()
    }

    /// Makes every token due. After a jump of the clock it may have expired, or not be valid yet.
    pub(super) fn make_all_due(&mut self) {
        self.0.values_mut().for_each(|held| held.renew_ms = 0);
    }

    fn needs(&self, wanted: &Token, now: i64) -> bool {
        self.0.get(wanted).is_none_or(|held| held.token.is_err() || held.renew_ms <= now)
    }

    /// Stores the outcome of a request. A token is renewed after four fifths of its life. If that
    /// is refused, it serves to its end. While no master answers it stays even longer, so that the
    /// pod's containers can restart.
    fn record(&mut self, wanted: Token, token: Result<String, Status>, now: i64) {
        let life = wanted.seconds.saturating_mul(1000);
        let is_outage = token.as_ref().is_err_and(|status| status.code >= 500);
        let token = token.map_err(|status| format!("failed to fetch token: {status}"));

        let held = match (&token, self.0.remove(&wanted)) {
            (Ok(_), _) => {
                let renew_ms = now + (life / 5 * 4).clamp(RETRY_MS, AGE_MAX_MS);
                Held { token, renew_ms, expires_ms: now.saturating_add(life) }
            }
            (Err(_), Some(old)) if now < old.expires_ms || (is_outage && old.token.is_ok()) => {
                Held { renew_ms: now + RETRY_MS, ..old }
            }
            (Err(_), _) => Held { token, renew_ms: now + RETRY_MS, expires_ms: now },
        };
        self.0.insert(wanted, held);
    }

    /// Fetches the tokens that are missing or due.
    pub(super) async fn renew(&mut self, pod: &ManagedPod) {
        for wanted in tokens(pod.spec()) {
            if !self.needs(&wanted, now_ms()) {
                continue;
            }

            // That of an earlier kubelet counts as expired, so it serves only during an outage.
            let Token { audience, seconds } = &wanted;
            if let Some(saved) = pod.last_known().token(audience, *seconds) {
                let expired = Held { token: Ok(saved), renew_ms: 0, expires_ms: 0 };
                self.0.entry(wanted.clone()).or_insert(expired);
            }

            let token = Box::pin(fetch(pod, &wanted)).await;
            if let Ok(token) = &token {
                pod.last_known().set_token(audience, *seconds, token.clone());
            }
            self.record(wanted, token, now_ms());
        }
    }
}

async fn fetch(pod: &ManagedPod, wanted: &Token) -> Result<String, Status> {
    let name = pod.object().text("/spec/serviceAccountName").unwrap_or_default().to_owned();
    let account = Key { name, ..pod.key().clone() };
    let request = Request {
        audiences: vec![wanted.audience.clone()],
        expiration_seconds: wanted.seconds,
        bound_object_ref: Some(BoundObject {
            api_version: POD.api_version(),
            kind: POD.kind.clone(),
            name: pod.key().name.clone(),
            uid: pod.uid().to_owned(),
        }),
    };
    let keys = &pod.shared().config.token_keys;
    Ok(pod.shared().backend().request_token(keys, &account, &request).await?.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_renewed_early_and_serves_to_its_end() {
        let wanted = Token { audience: "a".into(), seconds: 600 };
        let mut tokens = Tokens::default();
        tokens.record(wanted.clone(), Ok("first".into()), 0);
        assert!(!tokens.needs(&wanted, 479_999) && tokens.needs(&wanted, 480_000));
        let refusal = || Err(Status::not_found(&POD, "p"));
        tokens.record(wanted.clone(), refusal(), 480_000);
        assert_eq!(tokens.current()[&wanted], Ok("first".into()));
        assert_eq!(tokens.due_ms(), Some(480_000 + RETRY_MS));
        tokens.record(wanted.clone(), Err(Status::unavailable("no master")), 600_000);
        assert_eq!(tokens.current()[&wanted], Ok("first".into()));
        tokens.record(wanted.clone(), refusal(), 605_000);
        assert!(tokens.current()[&wanted].is_err());

        let mut tokens = Tokens::default();
        tokens.record(Token { seconds: 1 << 32, ..wanted }, Ok("long".into()), 0);
        assert_eq!(tokens.due_ms(), Some(AGE_MAX_MS));
    }
}
