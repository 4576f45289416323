//! The back end of a master: the registry, and the store below it.
//!
//! With a store credential a component has the signing keys and the roles, so it issues and reviews
//! tokens itself.

mod ranges;

use futures_util::future::BoxFuture;
use jiff::Timestamp;
use serde_json::{Map, Value};
use tokio_util::sync::CancellationToken;

use api::kinds::SERVICE_ACCOUNT;
use api::lifecycle::{DeleteOptions, Subresource};
use api::rbac::Attributes;
use api::user::{AUTHENTICATED, Actor};
use api::{Key, Kind, Object, token};
use controller_runtime::backend::{Driver, Edit, Failure, Lead, Reply, Scope, Sink, Watch};
use controller_runtime::{Backend, Caches};
use pki::jwt::SigningKeys;
use registry::token::Rejection;
use registry::{Registry, WriteOptions};

use self::ranges::RangeWatch;
use crate::election;
use crate::rbac::Rbac;

/// The back end that reads and writes through `registry`.
pub fn of(registry: Registry) -> Backend {
    Backend::new(Stored(registry))
}

struct Stored(Registry);

impl Driver for Stored {
    fn without_webhooks(&self) -> Backend {
        Backend::new(Self(self.0.admitted()))
    }

    fn get<'a>(&'a self, kind: &'a Kind, key: &'a Key) -> Reply<'a, Object> {
        Box::pin(self.0.get(kind, key))
    }

    fn create<'a>(&'a self, actor: &'a Actor, kind: &'a Kind, object: Object) -> Reply<'a, Object> {
        Box::pin(async move { self.0.create(actor, kind, object, &WriteOptions::default()).await })
    }

    fn modify<'a>(
        &'a self,
        actor: &'a Actor,
        kind: &'a Kind,
        key: &'a Key,
        subresource: Subresource,
        _: Option<Object>,
        change: Edit<'a>,
    ) -> Reply<'a, Object> {
        Box::pin(self.0.modify(actor, kind, key, subresource, change))
    }

    fn set_fields<'a>(
        &'a self,
        actor: &'a Actor,
        kind: &'a Kind,
        key: &'a Key,
        fields: Map<String, Value>,
    ) -> Reply<'a, Object> {
        Box::pin(self.0.modify(actor, kind, key, Subresource::Main, move |object: &mut Object| {
            object.fields_mut().extend(fields.clone());
            Ok(())
        }))
    }

    fn delete<'a>(
        &'a self,
        actor: &'a Actor,
        kind: &'a Kind,
        key: &'a Key,
        options: &'a DeleteOptions,
    ) -> Reply<'a, Object> {
        Box::pin(async move { Ok(self.0.delete(actor, kind, key, options).await?.into_object()) })
    }

    fn widen(&self, kind: &Kind, scope: Scope) -> Scope {
        ranges::widen(kind, scope)
    }

    fn list<'a>(
        &'a self,
        kind: &'a Kind,
        scope: &'a Scope,
        sink: Sink<'a>,
    ) -> Reply<'a, i64, Failure> {
        Box::pin(async move { Ok(ranges::list(self.0.store(), kind, scope, sink).await?) })
    }

    fn watch<'a>(
        &'a self,
        kind: &'a Kind,
        scope: &'a Scope,
        revision: i64,
    ) -> Reply<'a, Box<dyn Watch>, Failure> {
        Box::pin(async move {
            let watch = RangeWatch::start(self.0.store(), kind, scope, revision).await?;
            Ok(Box::new(watch) as Box<dyn Watch>)
        })
    }

    fn reports_progress(&self) -> bool {
        true
    }

    fn newest_revision(&self) -> BoxFuture<'_, Option<i64>> {
        Box::pin(async move { self.0.newest_revision().await.ok() })
    }

    fn request_token<'a>(
        &'a self,
        keys: &'a SigningKeys,
        account: &'a Key,
        request: &'a token::Request,
    ) -> Reply<'a, (String, Timestamp)> {
        Box::pin(async move {
            let account = self.0.get(&SERVICE_ACCOUNT, account).await?;
            self.0.issue_token(keys, &account, request).await
        })
    }

    fn review_token<'a>(
        &'a self,
        keys: &'a SigningKeys,
        token: &'a str,
    ) -> Reply<'a, Option<Actor>> {
        Box::pin(async move {
            match self.0.verify_token(keys, token, &[token::ISSUER.to_owned()]).await {
                Ok((mut user, _)) => {
                    user.groups.push(AUTHENTICATED.to_owned());
                    Ok(Some(user))
                }
                Err(Rejection::Invalid(_)) => Ok(None),
                Err(Rejection::Unchecked(status)) => Err(status),
            }
        })
    }

    fn review_access<'a>(
        &'a self,
        caches: &'a Caches,
        user: &'a Actor,
        wanted: &'a Attributes<'a>,
    ) -> Reply<'a, bool> {
        Box::pin(async move {
            let rbac = Rbac::of(caches);
            rbac.wait_for(self.0.newest_revision().await?).await;
            Ok(rbac.decide(user, wanted).allowed)
        })
    }

    fn lead<'a>(
        &'a self,
        component: &'a str,
        identity: Option<&'a str>,
        stop: CancellationToken,
        work: Lead<'a>,
    ) -> Reply<'a, (), !> {
        Box::pin(election::lead(&self.0, component, identity, stop, work))
    }
}
