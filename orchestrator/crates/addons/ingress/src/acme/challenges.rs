//! The answers to the challenges of all pending orders, on every master.

use std::collections::BTreeMap;

use api::kinds::SECRET;
use controller_runtime::Context;
use controller_runtime::view::Meta;
use reverse_proxy::Answers;
use tokio::sync::watch;

use crate::acme::secrets::{CHALLENGES, ledger_of};

/// The answers in the ledgers, for as long as the context's caches run.
pub(crate) fn follow_challenges(context: &Context) -> watch::Receiver<Answers> {
    let (sender, receiver) = watch::channel(Answers::new());
    context.caches.any(&SECRET).subscribe_meta(Box::new(move |old, new| {
        let old = answers(old);
        let mut new = answers(new);
        if old != new {
            sender.send_modify(|all| {
                all.retain(|challenge, _| !old.contains_key(challenge));
                all.append(&mut new);
            });
        }
    }));
    receiver
}

fn answers(secret: Option<&Meta>) -> Answers {
    // Any team can put the annotation on a Secret of its own.
    let annotated = secret.filter(|meta| meta.annotation(CHALLENGES).is_some());
    let ledger = annotated.filter(|meta| ledger_of(&meta.key()).is_some());
    let text = ledger.and_then(|meta| meta.annotation(CHALLENGES));
    let parsed = text.and_then(|text| serde_json::from_str::<BTreeMap<String, String>>(text).ok());
    let answers = parsed.into_iter().flatten().filter_map(|(challenge, answer)| {
        let (host, token) = challenge.split_once('/')?;
        Some(((host.to_owned(), token.to_owned()), answer))
    });
    answers.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_ledger_publishes_answers() {
        let secret = |namespace: &str| Meta {
            name: "acme-orders-shop".to_owned(),
            namespace: namespace.to_owned(),
            annotations: [(CHALLENGES.to_owned(), r#"{"a.test/t": "t.key"}"#.to_owned())].into(),
            ..Meta::default()
        };
        assert_eq!(answers(Some(&secret("shop"))), Answers::new());
        let expected = (("a.test".to_owned(), "t".to_owned()), "t.key".to_owned());
        assert_eq!(answers(Some(&secret("kube-system"))), Answers::from([expected]));
    }
}
