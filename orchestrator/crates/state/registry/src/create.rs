//! The write path of a new object, which a client sends or applies.

use super::admission::{Plugin, protection_finalizer};
use super::builtin_crds::Bundled;
use super::commit::{Change, Outcome};
use super::dynamic::Rounds;
use super::normalize::normalize;
use super::options::{Actor, WriteOptions};
use super::write::{ATTEMPTS_MAX, Write, check_name, fill_type, inactive};
use super::{Registry, allocate, key};
use api::lifecycle::{self, Subresource};
use api::{Key, Kind, Object, Status, schema, validate};
use store_client::Entry;

/// How many generated names are tried before a create fails.
const NAMES_MAX: usize = 8;

impl Registry {
    /// Creates an object. Its namespace must be set for kinds that have one.
    #[tasks::boxed]
    pub async fn create(
        &self,
        actor: &Actor,
        kind: &Kind,
        mut object: Object,
        options: &WriteOptions,
    ) -> Result<Object, Status> {
        fill_type(kind, &mut object)?;
        options.warn(schema::check(kind, &mut object, options.field_validation)?);
        self.create_checked(actor, kind, object, options).await
    }

    /// [`Self::create`] for an object whose type and schema the caller has checked.
    #[doc(hidden)]
    #[tasks::boxed]
    pub async fn create_checked(
        &self,
        actor: &Actor,
        kind: &Kind,
        mut object: Object,
        options: &WriteOptions,
    ) -> Result<Object, Status> {
        let write = Write { registry: self, actor, kind, subresource: Subresource::Main, options };

        object.remove("/metadata/deletionTimestamp");
        object.remove("/metadata/deletionGracePeriodSeconds");
        normalize(kind, &mut object);
        options.warn(Vec::from_iter(lifecycle::dedup_owner_references(&mut object)));

        write.track_create(&mut object).await;
        Box::pin(write.create(object)).await
    }

    /// Creates an object by server-side apply. This needs the `create` permission, which is why
    /// [`Registry::apply`] does not create.
    #[tasks::boxed]
    pub async fn create_applied(
        &self,
        actor: &Actor,
        kind: &Kind,
        key: &Key,
        config: &Object,
        options: &WriteOptions,
    ) -> Result<Object, Status> {
        let write = Write { registry: self, actor, kind, subresource: Subresource::Main, options };
        let mut object = write.apply(None, config, false).await?;
        check_name(key, &object)?;
        if !object.uid().is_empty() {
            let why = format!(
                "uid mismatch: the provided object specified uid {}, and no existing object was found",
                object.uid()
            );
            return Err(Status::conflict(kind, &key.name, &why));
        }

        object.remove("/metadata/resourceVersion");
        let identity = Object::new(kind, key);
        object.copy(&identity, "/metadata/name");
        object.copy(&identity, "/metadata/namespace");
        normalize(kind, &mut object);

        Box::pin(write.create(object)).await
    }
}

impl Write<'_> {
    /// Creates the object under its own name, or else under one made from `generateName`.
    async fn create(&self, object: Object) -> Result<Object, Status> {
        let object = self.convert_to_hub(object);
        let prefix = object.text("/metadata/generateName").unwrap_or("");
        if !object.name().is_empty() || prefix.is_empty() {
            return self.create_named(object, false).await;
        }

        for _ in 0..NAMES_MAX {
            let mut attempt = object.clone();
            attempt.set("/metadata/name", super::generate_name(prefix));
            match self.create_named(attempt, true).await {
                Err(status) if status.is_already_exists() => {}
                done => return done,
            }
        }
        Err(Status::generate_name_conflict(self.kind.hub(), prefix))
    }

    /// Admits, validates and stores an object that has its name. `generated` says that the server
    /// chose that name.
    async fn create_named(&self, mut object: Object, generated: bool) -> Result<Object, Status> {
        let Self { registry, options, .. } = *self;
        let kind = self.kind.hub();

        // Mutating admission: the built-in plugins, then the hooks.
        registry.choose_class(kind, &mut object).await?;
        registry.admit_create(self.actor, kind, &mut object).await?;
        Box::pin(self.mutate_new(&mut object, generated)).await?;
        let is_pinned = registry.pin_images(kind, &mut object).await?;

        // The error for a `resourceVersion` is reported last, as upstream: a denial by admission
        // tells the writer more. It comes from upstream's storage, which a dry run does not reach.
        let unversioned = lifecycle::clear_resource_version(&mut object);
        // `before_create` protects every claim and volume, also if that plugin is turned off.
        let unwanted = protection_finalizer(kind).filter(|name| !object.has_finalizer(name));
        lifecycle::before_create(kind, &mut object, &super::new_uid(), super::now())?;
        if let Some(finalizer) = unwanted
            && !registry.is_enabled(Plugin::StorageObjectInUseProtection)
        {
            object.remove_finalizer(finalizer);
        }
        // Some defaults follow from the name and from what the server has just decided.
        normalize(kind, &mut object);
        registry.assign_families(kind, None, &mut object)?;

        let mut causes = validate::create(kind, &object, registry.limits());
        causes.extend(validate::version(self.kind, None, &object));
        if !causes.is_empty() {
            return Err(Status::invalid(kind, object.name(), causes));
        }
        self.validate_admission(None, &object).await?;
        self.validate_by_hooks("CREATE", None, &object).await?;
        if !options.dry_run {
            unversioned?;
        }

        options.warn(kind.create_strategy().warnings_on_create(&object));
        options.warn(kind.validation().spec_warnings(&object));
        options.warn(inactive(registry, kind));
        options.warn(registry.warnings_of_new(kind, &object).await);

        let stored = registry.convert(kind, kind.stored(), object).await?;
        registry.present(self.kind, self.insert(stored, is_pinned).await?).await
    }

    /// Runs mutating admission on a new object. A generated name is hidden from the hooks.
    async fn mutate_new(&self, object: &mut Object, generated: bool) -> Result<(), Status> {
        let registry = self.registry;
        let hub = self.kind.hub();
        let mut key = object.key();
        if generated {
            key.name.clear();
        }
        let Some(admission) = self.admission("CREATE", "", &key).await? else { return Ok(()) };

        let mut hides_name = generated;
        let mut rounds = Rounds::default();
        while rounds.has_next() {
            let mut sent = self.as_sent(object).await?;
            if hides_name {
                sent.remove("/metadata/name");
            }
            let mutated = admission.mutate_round(&mut rounds, None, Some(&sent)).await?;
            let Some(mutated) = mutated else { break };
            *object = self.normalize_sent(mutated);

            hides_name = object.name().is_empty();
            if hides_name && let Some(prefix) = object.text("/metadata/generateName") {
                object.set("/metadata/name", super::generate_name(prefix));
            }

            // A container that a hook has added needs the built-in plugins too.
            let before_plugins = object.clone();
            registry.admit_create(self.actor, hub, object).await?;
            if *object != before_plugins {
                rounds.note_change();
            }
        }
        Ok(())
    }

    /// Allocates a valid new object's addresses and ports, and commits it. `is_pinned` is the
    /// result of [`Registry::pin_images`].
    async fn insert(&self, mut object: Object, mut is_pinned: bool) -> Result<Object, Status> {
        let Self { registry, actor, options, .. } = *self;
        let kind = self.kind.stored();
        let mut claims = allocate::Plan::new(kind, None, &object);
        let key = Key::of(&object);
        super::check_scope(kind, &key)?;
        let lease = if options.dry_run { 0 } else { registry.lease_for(kind).await? };
        let replaced = match Bundled::named(kind, &key.name) {
            Some(bundled) => bundled.replace_by(registry, &mut object).await?,
            None => None,
        };

        for _ in 0..ATTEMPTS_MAX {
            // A dry run has no transaction that would detect a stale cached namespace.
            if options.dry_run {
                registry.forget_namespace(&object);
            }
            let namespace = registry.active_namespace(kind, &object).await?;
            registry.allocate(kind, &mut claims, &mut object).await?;

            let mut change = Change::new(kind, &key, replaced.as_ref(), Some(&object))
                .by(actor, options.field_manager.as_deref());
            change.lease = lease;
            change.unchanged.extend(namespace);
            if !is_pinned {
                // The images may stay as they are only while the cluster has no pushed ones.
                change.unchanged.push((key::IMAGES_IN_USE.to_owned(), 0));
            }
            change.acquire.extend(claims.acquired());

            if options.dry_run {
                return match registry.entry(kind, &key).await {
                    Ok(_) if replaced.is_some() => Ok(object),
                    Ok(entry) => Err(already_exists(kind, &key, Some(entry))),
                    Err(status) if status.is_not_found() => Ok(object),
                    Err(status) => Err(status),
                };
            }

            match registry.commit_fitting(change).await? {
                (Outcome::Done(revision), smaller) => {
                    let mut object = smaller.unwrap_or(object);
                    object.set_resource_version(revision);
                    logging::debug!(kind = kind.kind, %key, user = actor.user, "created");
                    return Ok(object);
                }
                (Outcome::Changed(entry), _) => return Err(already_exists(kind, &key, entry)),
                // The namespace changed, or an address that was free is taken: look again.
                (Outcome::Refused, _) => registry.forget_namespace(&object),
            }
            is_pinned = is_pinned || registry.pin_images_late(&mut object).await?;
        }

        Err(Status::timeout("the object could not be created: others kept changing its namespace"))
    }
}

/// The `AlreadyExists` error for a name that `holder` has.
fn already_exists(kind: &Kind, key: &Key, holder: Option<Entry>) -> Status {
    let mut status = Status::already_exists(kind, &key.name);
    if holder.is_some_and(|entry| {
        super::codec::decode(&entry).is_ok_and(|existing| existing.is_deleting())
    }) {
        status.message.insert_str(0, "object is being deleted: ");
    }
    status
}
