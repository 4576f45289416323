//! Secrets of the type `kubernetes.io/service-account-token`: filled with a token that does not
//! expire, and deleted with their account. Those of bootstrap tokens are deleted when they expire.

use std::sync::Arc;
use std::time::Duration;

use super::Config;
use crate::write;
use api::kinds::secret::{ACCOUNT_NAME, ACCOUNT_TOKEN, ACCOUNT_UID};
use api::kinds::{SECRET, SERVICE_ACCOUNT};
use api::{Key, Object, Status, bytes, time};
use controller_runtime::api::uid_precondition;
use controller_runtime::key_index::KeyIndex;
use controller_runtime::view::Meta;
use controller_runtime::{AnyCache, Controller, Describe, Error, Next, WorkQueue};
use master_runtime::{Api, Context};
use registry::{Subresource, token};

/// A work queue key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Task {
    Secret(Key),
    /// A deleted token, and the name and uid of the account that may still list it.
    Deleted(Key, String, String),
}

impl Describe for Task {
    fn describe(&self) -> String {
        match self {
            Self::Secret(key) => format!("Secret {key}"),
            Self::Deleted(key, ..) => format!("the deleted Secret {key}"),
        }
    }
}

/// The service account token controller and the bootstrap token cleaner in one.
pub(super) struct TokensController {
    secrets: Arc<dyn AnyCache>,
    config: Config,
}

impl TokensController {
    pub(super) fn new(context: &Context, config: Config) -> (Self, WorkQueue<Task>) {
        let work = WorkQueue::default();
        let secrets = context.caches.any(&SECRET);
        let by_account = KeyIndex::default();
        let queue = work.clone();
        let index = by_account.clone();
        secrets.subscribe_meta(Box::new(move |old, new| {
            if let Some(secret) = new.or(old) {
                index.replace(&secret.key(), old.and_then(account_of), new.and_then(account_of));
            }
            if let Some(new) = new {
                queue.add(Task::Secret(new.key()));
            } else if let Some(old) = old
                && let Some((name, uid)) =
                    old.annotation(ACCOUNT_NAME).zip(old.annotation(ACCOUNT_UID))
            {
                queue.add(Task::Deleted(old.key(), name.to_owned(), uid.to_owned()));
            }
        }));
        let queue = work.clone();
        context.caches.any(&SERVICE_ACCOUNT).subscribe_meta(Box::new(move |old, _| {
            let secrets = old.into_iter().flat_map(|account| by_account.get(&account.key()));
            secrets.for_each(|key| queue.add(Task::Secret(key)));
        }));
        (Self { secrets, config }, work)
    }
}

fn account_of(secret: &Meta) -> Option<Key> {
    Some(Key::namespaced(&secret.namespace, secret.annotation(ACCOUNT_NAME)?))
}

impl Controller<Api> for TokensController {
    type Key = Task;
    const NAME: &'static str = "tokens-controller";

    fn keys(&self) -> Vec<Task> {
        self.secrets.keys().into_iter().map(Task::Secret).collect()
    }

    async fn reconcile(&self, task: &Task, api: &Api) -> Result<Next, Error> {
        match task {
            Task::Secret(key) => Ok(self.fill(key, api).await?.sooner(expire(key, api).await?)),
            Task::Deleted(key, ..) if self.secrets.meta(key).is_some() => Ok(Next::Await),
            Task::Deleted(key, name, uid) => unlist(key, name, uid, api).await,
        }
    }
}

impl TokensController {
    async fn fill(&self, key: &Key, api: &Api) -> Result<Next, Error> {
        if self.secrets.meta(key).is_none_or(|meta| meta.annotation(ACCOUNT_NAME).is_none()) {
            return Ok(Next::Await);
        }
        let secret = api.get(&SECRET, key).await?;
        let Some(secret) = secret.filter(|secret| secret.text("/type") == Some(ACCOUNT_TOKEN))
        else {
            return Ok(Next::Await);
        };
        let [name, uid] =
            [ACCOUNT_NAME, ACCOUNT_UID].map(|key| secret.annotation(key).unwrap_or(""));
        let account = api.get(&SERVICE_ACCOUNT, &Key { name: name.into(), ..key.clone() }).await?;
        let Some(account) = account.filter(|account| uid.is_empty() || uid == account.uid()) else {
            api.delete(&SECRET, key, &uid_precondition(secret.uid())).await?;
            return Ok(Next::Await);
        };
        let fill = |current: &mut Object| {
            if current.resource_version() != secret.resource_version() {
                return Err(Status::modified(&SECRET, &key.name));
            }
            let token = token::legacy(&self.config.token_keys, &account, &key.name);
            let namespace = account.namespace().unwrap_or_default();
            for (field, value) in [("/data/token", &*token), ("/data/namespace", namespace)] {
                if current.text(field).is_none_or(str::is_empty) {
                    current.set(field, bytes::encode(value.as_bytes()));
                }
            }
            current.set("/data/ca.crt", bytes::encode(self.config.authority().root_ca.as_bytes()));
            current.set_annotation(ACCOUNT_UID, account.uid());
            Ok(())
        };
        api.modify(&SECRET, key, Subresource::Main, fill).await?;
        Ok(Next::Await)
    }
}

async fn unlist(secret: &Key, name: &str, uid: &str, api: &Api) -> Result<Next, Error> {
    let change = |account: &mut Object| {
        let listed = account.items("/secrets").iter().find(|entry| entry["name"] == secret.name);
        if account.uid() == uid
            && let Some(entry) = listed.cloned()
        {
            account.set_item("/secrets", &entry, false);
        }
        Ok(())
    };
    let account = Key { name: name.into(), ..secret.clone() };
    write::ignore_not_found(
        api.modify(&SERVICE_ACCOUNT, &account, Subresource::Main, change).await,
    )?;
    Ok(Next::Await)
}

/// Deletes a bootstrap token whose expiration has passed or cannot be parsed.
async fn expire(key: &Key, api: &Api) -> Result<Next, Error> {
    if key.namespace.as_deref() != Some("kube-system") || !key.name.starts_with("bootstrap-token-")
    {
        return Ok(Next::Await);
    }
    let Some(secret) = api.get(&SECRET, key).await? else { return Ok(Next::Await) };
    let end = bytes::decode(secret.text("/data/expiration").unwrap_or("")).unwrap_or_default();
    if end.is_empty() || secret.text("/type") != Some("bootstrap.kubernetes.io/token") {
        return Ok(Next::Await);
    }
    let end = time::parse(&String::from_utf8_lossy(&end));
    match end.and_then(|end| Duration::try_from(end.duration_since(api.now())).ok()) {
        Some(left) => Ok(Next::After(left)),
        None => {
            api.delete(&SECRET, key, &uid_precondition(secret.uid())).await.map(|()| Next::Await)
        }
    }
}
