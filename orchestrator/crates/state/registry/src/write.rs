//! The write path of an object that exists: update, patch, apply, modify.
//!
//! All four go through the same steps, and differ only in the source of the desired object: the
//! client sends it, a patch is applied to the current one, or a function edits it. After a
//! conflicting write, an update without a `resourceVersion`, a patch and a function are retried; an
//! update with a `resourceVersion` fails.
//!
//! An object passes through up to three versions: the request's, the [hub](Kind::hub) version in
//! which it is validated, and the storage version.

use std::borrow::Cow;

use super::builtin_crds::Bundled;
use super::commit::{Change, Outcome};
use super::options::{Actor, WriteOptions};
use super::pushed_images::as_pulled;
use super::written::Guess;
use super::{Registry, allocate};
use api::lifecycle::{self, Subresource};
use api::managed::{MANAGED_FIELDS, Managers};
use api::patch::Patch;
use api::schema::FieldValidation;
use api::validate::error::Causes;
use api::{Key, Kind, Object, Status, patch, schema, validate};
use store_client::Entry;

/// Attempts before a writer that keeps losing races gets a conflict. Each round has one winner, so
/// this allows several rounds for each write that can be in flight.
pub(super) const ATTEMPTS_MAX: usize = 5 * api::limits::WRITES_MAX;

/// Where the desired object comes from: upstream's `rest.UpdatedObjectInfo`.
pub enum Update<'a> {
    /// A whole object, whose type, name and schema the caller has checked. Each attempt asks for it.
    Replace(&'a mut (dyn FnMut() -> Result<Object, Status> + Send)),
    /// A patch of the current object.
    Patch(&'a Patch),
    /// The configuration of a server-side apply.
    Apply(&'a Object),
    /// A component's function, as for [`Registry::modify`].
    Modify(&'a mut (dyn FnMut(&mut Object) -> Result<(), Status> + Send)),
}

/// The result of an [`Update`].
#[derive(Debug)]
pub struct Updated {
    /// The object or its Scale, in the request's version.
    pub object: Object,
    /// Whether the store has a new version of an existing object. A dry run makes none, nor does an
    /// update that changes nothing.
    pub is_rewritten: bool,
}

/// One request to write.
#[derive(Clone, Copy)]
pub(super) struct Write<'a> {
    pub registry: &'a Registry,
    pub actor: &'a Actor,
    /// The kind, in the request's API version.
    pub kind: &'a Kind,
    pub subresource: Subresource,
    pub options: &'a WriteOptions,
}

impl Registry {
    /// Replaces an object or subresource; with a `resourceVersion`, only if nobody wrote since.
    #[tasks::boxed]
    pub async fn update(
        &self,
        actor: &Actor,
        kind: &Kind,
        key: &Key,
        subresource: Subresource,
        object: Object,
        options: &WriteOptions,
    ) -> Result<Object, Status> {
        let may_create = subresource == Subresource::Main
            && kind.stored().update_strategy().allow_create_on_update();
        let to_create = if may_create { Some(object.clone()) } else { None };

        let updated = self.update_existing(actor, kind, key, subresource, object, options).await;
        match (updated, to_create) {
            (Err(status), Some(object)) if status.is_not_found() => {
                self.create_by_update(actor, kind, object, options).await
            }
            (done, _) => done,
        }
    }

    /// The half of [`Self::update`] that makes a missing object.
    pub async fn create_by_update(
        &self,
        actor: &Actor,
        kind: &Kind,
        mut object: Object,
        options: &WriteOptions,
    ) -> Result<Object, Status> {
        if !object.uid().is_empty() {
            return Err(other_uid(kind, object.name(), object.uid(), ""));
        }
        object.remove("/metadata/resourceVersion");
        self.create(actor, kind, object, options).await
    }

    /// The half of [`Self::update`] that replaces an object.
    #[tasks::boxed]
    pub async fn update_existing(
        &self,
        actor: &Actor,
        kind: &Kind,
        key: &Key,
        subresource: Subresource,
        mut object: Object,
        options: &WriteOptions,
    ) -> Result<Object, Status> {
        fill_type(subresource.kind(kind), &mut object)?;
        options.warn(schema::check(subresource.kind(kind), &mut object, options.field_validation)?);
        check_name(key, &object)?;

        let update = Update::Replace(&mut || Ok(object.clone()));
        Ok(self.write(actor, kind, key, subresource, update, options).await?.object)
    }

    /// Server-side apply of a configuration to an object or subresource that exists.
    #[tasks::boxed]
    pub async fn apply(
        &self,
        actor: &Actor,
        kind: &Kind,
        key: &Key,
        subresource: Subresource,
        config: &Object,
        options: &WriteOptions,
    ) -> Result<Object, Status> {
        Ok(self.write(actor, kind, key, subresource, Update::Apply(config), options).await?.object)
    }

    /// Changes an object by a function, retrying on conflict. The function sees the whole object;
    /// changes outside the subresource are ignored. An object that comes out unchanged is not
    /// written.
    pub async fn modify(
        &self,
        actor: &Actor,
        kind: &Kind,
        key: &Key,
        subresource: Subresource,
        mut change: impl FnMut(&mut Object) -> Result<(), Status> + Send,
    ) -> Result<Object, Status> {
        let update = Update::Modify(&mut change);
        let options = WriteOptions::default();
        Ok(self.write(actor, kind, key, subresource, update, &options).await?.object)
    }

    /// Reads, changes and writes an object that exists, retrying on conflict: upstream's
    /// `GuaranteedUpdate`.
    #[doc(hidden)]
    #[tasks::boxed]
    pub async fn write<'u>(
        &self,
        actor: &Actor,
        kind: &Kind,
        key: &'u Key,
        subresource: Subresource,
        mut update: Update<'u>,
        options: &WriteOptions,
    ) -> Result<Updated, Status> {
        if let Update::Apply(config) = update {
            check_name(key, config)?;
        }
        let write = Write { registry: self, actor, kind, subresource, options };

        // Start from this process's last write, which saves a read, and repeat if that was stale.
        let (mut guess, entry) = self.guess_entry(kind.stored(), key).await?;
        let result = write.change_from(key, &mut guess, entry, &mut update).await;
        let object = result.as_ref().map(|updated| &updated.object);
        match self.check_guess(kind.stored(), key, &guess, object).await? {
            Some(current) => write.change_from(key, &mut guess, current, &mut update).await,
            None => result,
        }
    }
}

impl Write<'_> {
    /// The loop of [`Registry::write`], whose first round takes `entry` for the stored object.
    async fn change_from(
        &self,
        key: &Key,
        guess: &mut Guess,
        mut entry: Entry,
        update: &mut Update<'_>,
    ) -> Result<Updated, Status> {
        let Self { registry, actor, subresource, .. } = *self;
        let hub = self.kind.hub();
        let kind = self.kind.stored();

        for _ in 0..ATTEMPTS_MAX {
            let (stored, converted) = match guess.take_decoded() {
                Some(stored) => (stored, None),
                None => {
                    let mut stored = guess.decode(kind, &entry)?;
                    let converted = self.normalize_stored(&mut stored).await?;
                    (stored, converted)
                }
            };
            let current = converted.as_ref().unwrap_or(&stored);

            if let Some(node) = actor.node()
                && hub.update_strategy().is_hidden_from_node(current, node)
            {
                // Admission refuses the write before its patch runs, whose errors can quote any
                // field of the object.
                Box::pin(self.validate_admission(Some(current), current)).await?;
            }

            let mut next = self.next(key, current, update).await?;
            if matches!(update, Update::Modify(_)) && next == *current {
                // A component that changes nothing makes no request, so no webhook is called.
                return Ok(Updated { object: self.as_sent(&next).await?, is_rewritten: false });
            }

            Box::pin(self.mutate(key, current, &mut next)).await?;
            registry.pin_changed_images(hub, subresource, current, &mut next).await?;
            if subresource == Subresource::Main {
                registry.assign_families(hub, Some(current), &mut next)?;
                if let Some(bundled) = Bundled::named(hub, &key.name) {
                    bundled.forget_stored_versions(registry, current, &mut next).await?;
                }
            }
            Managers::ignore_times(current, &mut next);

            self.validate(current, &next)?;
            self.validate_admission(Some(current), &next).await?;
            self.validate_by_hooks("UPDATE", Some(current), &next).await?;

            let next = registry.convert(hub, kind, next).await?;
            match self.replace(key, &stored, next).await? {
                Written::Done(Updated { object, is_rewritten }) => {
                    logging::debug!(kind = kind.kind, %key, part = ?subresource, user = actor.user, "written");
                    registry.shared.last_written.keep_decoded(&entry, stored, &object);
                    let mut object = registry.present(self.kind, object).await?;
                    if subresource == Subresource::Scale {
                        object = lifecycle::scale(hub, &object);
                    }
                    return Ok(Updated { object, is_rewritten });
                }
                Written::Conflict(Some(newer)) => entry = newer,
                Written::Conflict(None) => return Err(Status::not_found(kind, &key.name)),
            }
        }

        Err(Status::modified(kind, &key.name))
    }

    /// The updated object, with its `managedFields`.
    async fn next(
        &self,
        key: &Key,
        current: &Object,
        update: &mut Update<'_>,
    ) -> Result<Object, Status> {
        let Self { registry, kind, subresource, .. } = *self;
        let hub = self.kind.hub();
        let live = registry.converted(hub, kind, current).await?;

        // `applied` is set for an apply, which has worked out the new `managedFields` itself.
        let (desired, applied) = match update {
            Update::Replace(sent) => (sent()?, None),
            Update::Patch(patch) => (self.patch(key, &self.scale_or_whole(&live), patch)?, None),
            Update::Modify(change) => {
                let mut desired = self.scale_or_whole(&live).into_owned();
                change(&mut desired)?;
                (desired, None)
            }
            Update::Apply(config) => {
                let mut whole = self.apply(Some(&live), config, self.options.force).await?;
                let managers = whole.remove(MANAGED_FIELDS);
                let desired = if subresource == Subresource::Scale {
                    lifecycle::scale(hub, &whole)
                } else {
                    whole
                };
                (desired, Some(managers))
            }
        };
        check_preconditions(hub, subresource, current, &desired)?;

        let mut desired = self.normalize_sent(desired);
        if subresource == Subresource::Main && !matches!(update, Update::Modify(_)) {
            super::admission::complete_update(self.registry, hub, current, &mut desired);
        }
        let mut next = self.merge(current, desired);

        match applied {
            Some(Some(managers)) => next.set(MANAGED_FIELDS, managers),
            Some(None) => drop(next.remove(MANAGED_FIELDS)),
            None if kind == hub => self.track_update(current, &mut next).await,
            None => {
                // A manager owns fields in the version that it wrote.
                let mut written = registry.convert(hub, kind, next.clone()).await?;
                self.track_update(&live, &mut written).await;
                next.copy(&written, MANAGED_FIELDS);
            }
        }
        Ok(next)
    }

    /// The object that a patch or a function changes.
    fn scale_or_whole<'o>(&self, object: &'o Object) -> Cow<'o, Object> {
        match self.subresource {
            Subresource::Scale => Cow::Owned(lifecycle::scale(self.kind.hub(), object)),
            _ => Cow::Borrowed(object),
        }
    }

    /// Applies a patch, and checks the type, name and schema of the result.
    fn patch(&self, key: &Key, current: &Object, patch: &Patch) -> Result<Object, Status> {
        let Self { kind, subresource, options, .. } = *self;
        let sent = subresource.kind(kind);
        let mut next = patched(sent, current, patch)?;
        if next.name().is_empty() {
            return Err(Status::missing_name(&key.name));
        }
        check_name(key, &next)?;
        fill_type(sent, &mut next)?;
        options.warn(check_patched(sent, &mut next, patch, options.field_validation)?);

        // A uid is a precondition of an update, but a field like any other in a patch.
        if subresource != Subresource::Scale && !next.uid().is_empty() {
            let mut causes = Causes::default();
            causes.unchanged(current, &next, "/metadata/uid");
            causes.into_result(kind.hub(), &key.name)?;
        }
        Ok(next)
    }

    /// Converts an object from the hub version to the writer's form: its version, or a Scale.
    pub(super) async fn as_sent(&self, object: &Object) -> Result<Object, Status> {
        if self.subresource == Subresource::Scale {
            return Ok(lifecycle::scale(self.kind.hub(), object));
        }
        self.registry.convert(self.kind.hub(), self.kind, object.clone()).await
    }

    /// Runs mutating admission on the updated object. No manager owns the fields that it changes.
    async fn mutate(&self, key: &Key, current: &Object, next: &mut Object) -> Result<(), Status> {
        let Some(admission) = self.admission("UPDATE", self.subresource.name(), key).await? else {
            return Ok(());
        };

        let old = self.as_sent(current).await?;
        let mut new = self.as_sent(next).await?;
        new.copy(&old, "/metadata/generation");

        if let Some(mutated) = admission.mutate(Some(&old), Some(&new)).await? {
            let mutated = self.normalize_sent(mutated);
            let unmutated = std::mem::replace(next, self.merge(current, mutated));
            if self.subresource != Subresource::Main {
                next.copy(&unmutated, MANAGED_FIELDS);
            }
        }
        Ok(())
    }

    /// Runs validating admission policies and webhooks. Policies and their bindings are
    /// exempt, so that a broken hook can always be mended.
    pub(super) async fn validate_by_hooks(
        &self,
        operation: &'static str,
        old: Option<&Object>,
        new: &Object,
    ) -> Result<(), Status> {
        if super::dynamic::is_policy_or_binding(self.kind) {
            return Box::pin(self.authorize_params(old, new)).await;
        }

        let key = new.key();
        let Some(admission) = self.admission(operation, self.subresource.name(), &key).await?
        else {
            return Ok(());
        };

        let old = match old {
            Some(old) => Some(self.as_sent(&as_pulled(self.kind, old)).await?),
            None => None,
        };
        let new = self.as_sent(&as_pulled(self.kind, new)).await?;
        admission.validate(old.as_ref(), Some(&new)).await
    }

    /// Merges the fields that may be written into the current object. Both are normalized.
    fn merge(&self, current: &Object, mut desired: Object) -> Object {
        let kind = self.kind.hub();
        if matches!(
            self.subresource,
            Subresource::Main | Subresource::EphemeralContainers | Subresource::Resize
        ) {
            self.options.warn(Vec::from_iter(lifecycle::dedup_owner_references(&mut desired)));
            kind.update_strategy().prepare_for_update(current, &mut desired);
            // A strategy has no clock: it renews a timestamp by removing it.
            kind.scheme().set_time_defaults(&mut desired, super::now());
        }
        if matches!(self.subresource, Subresource::Status | Subresource::Approval) {
            kind.update_strategy().prepare_for_status_update(current, &mut desired, super::now());
        }

        let mut next = lifecycle::merge(kind, self.subresource, current, desired);
        if self.subresource == Subresource::Main {
            kind.update_strategy().finish_update(&mut next);
        }
        next
    }

    /// Validates an update, and adds its warnings to the response.
    fn validate(&self, current: &Object, next: &Object) -> Result<(), Status> {
        let Self { registry, subresource, options, .. } = *self;
        let kind = self.kind.hub();
        let limits = registry.limits();
        let mut causes =
            validate::update(kind, subresource, current, next, limits, &options.warnings);
        causes.extend(validate::version(self.kind, Some(current), next));
        if !causes.is_empty() {
            return Err(match subresource {
                Subresource::Scale if kind.scheme().custom_resource().is_none() => {
                    Status::invalid_as("autoscaling", "Scale", current.name(), causes)
                }
                _ => Status::invalid(kind, current.name(), causes),
            });
        }

        match subresource {
            Subresource::Main => {
                if !kind.has_generation || next.generation() != current.generation() {
                    options.warn(kind.validation().spec_warnings(next));
                }
                options.warn(kind.update_strategy().warnings_on_update(current, next));
                options.warn(inactive(self.registry, kind));
            }
            Subresource::Status => {
                options.warn(kind.update_strategy().warnings_on_status_update(next))
            }
            _ => {}
        }
        Ok(())
    }

    /// One attempt to store the next object in the place of the current one.
    async fn replace(
        &self,
        key: &Key,
        current: &Object,
        mut next: Object,
    ) -> Result<Written, Status> {
        let registry = self.registry;
        let kind = self.kind.stored();
        let mut claims = allocate::Plan::new(kind, Some(current), &next);
        registry.allocate(kind, &mut claims, &mut next).await?;
        if next.is_shared() {
            // The response then copies the text that is written for the store.
            next.share();
        }

        // An object that is being deleted goes with the update that removes its last finalizer.
        let is_deleted = lifecycle::should_delete_during_update(kind, &next);
        let after = if is_deleted { None } else { Some(&next) };
        let mut change = Change::new(kind, key, Some(current), after)
            .by(self.actor, self.options.field_manager.as_deref());
        change.acquire.extend(claims.acquired());
        change.release.extend(claims.released());
        if is_deleted {
            change.release.extend(allocate::held(kind, current));
        }
        if self.options.dry_run {
            return Ok(Written::Done(Updated { object: next, is_rewritten: false }));
        }

        if !is_deleted {
            change.lease = registry.lease_for(kind).await?;
        }
        Ok(match registry.commit_fitting(change).await? {
            (Outcome::Done(revision), smaller) => {
                let is_rewritten = current.resource_version() != Some(revision);
                let mut object = smaller.unwrap_or(next);
                object.set_resource_version(revision);
                Written::Done(Updated { object, is_rewritten })
            }
            (Outcome::Changed(newer), _) => Written::Conflict(newer),
            // Another writer took an address or a port that was free: the next round allocates
            // another.
            (Outcome::Refused, _) => Written::Conflict(Some(registry.entry(kind, key).await?)),
        })
    }
}

/// The outcome of [`Write::replace`].
enum Written {
    Done(Updated),
    /// Another writer came first; this is the current entry.
    Conflict(Option<Entry>),
}

/// The warning for a kind without a controller: its objects have no effect.
pub(super) fn inactive(registry: &Registry, kind: &Kind) -> Vec<String> {
    if !registry.is_enabled(super::Plugin::InactiveObjectWarning) {
        return Vec::new();
    }
    let why = kind.validation().inactive_reason();
    why.map(|why| format!("{} has no effect yet: {why}", kind.kind)).into_iter().collect()
}

/// Fills in or checks the object's `apiVersion` and `kind`.
pub fn fill_type(kind: &Kind, object: &mut Object) -> Result<(), Status> {
    let version = kind.api_version();
    let own = object.api_version();
    if !own.is_empty() && own != version {
        return Err(Status::bad_request(format!(
            "the API version in the data ({own}) does not match the expected API version ({version})"
        )));
    }
    if !object.kind().is_empty() && object.kind() != kind.kind {
        return Err(Status::bad_request(format!(
            "the kind in the data ({}) does not match the expected kind ({})",
            object.kind(),
            kind.kind
        )));
    }

    if own.is_empty() || object.kind().is_empty() {
        object.set("/apiVersion", version);
        object.set("/kind", kind.kind.as_str());
    }
    Ok(())
}

/// Applies a patch to an object as clients see it.
fn patched(kind: &Kind, current: &Object, change: &Patch) -> Result<Object, Status> {
    let mut current = Cow::Borrowed(current);
    if matches!(change, Patch::Json(_)) {
        // Its operations may name a field that the client has read as `null`.
        super::protobuf::unset::fill(kind, current.to_mut());
    }

    let mut next = patch::apply(&kind.definition, &current, change)?;
    if matches!(change, Patch::Strategic(_)) {
        // Upstream reads the result into the path's type, whatever type it names.
        next.copy(&current, "/apiVersion");
        next.copy(&current, "/kind");
    }
    Ok(next)
}

/// Checks a patched object against its schema, and drops unknown fields.
fn check_patched(
    kind: &Kind,
    object: &mut Object,
    change: &Patch,
    validation: FieldValidation,
) -> Result<Vec<String>, Status> {
    let unknown = schema::check_changed(kind, object);
    let judge = |unknown: Vec<String>| {
        validation.enforce(unknown.iter().map(|path| schema::unknown_field(path)).collect())
    };
    unknown.and_then(judge).map_err(|why| Status::invalid_patch(change.document(), &why))
}

/// The object must be the one the path names.
pub(super) fn check_name(key: &Key, object: &Object) -> Result<(), Status> {
    if !object.name().is_empty() && object.name() != key.name {
        return Err(Status::bad_request(format!(
            "the name of the object ({}) does not match the name on the URL ({})",
            object.name(),
            key.name
        )));
    }

    match (object.namespace(), key.namespace.as_deref()) {
        (Some(own), Some(namespace)) if own != namespace => Err(Status::bad_request(
            "the namespace of the provided object does not match the namespace sent on the request",
        )),
        _ => Ok(()),
    }
}

/// The uid and `resourceVersion` that the writer names must be those of the current object.
fn check_preconditions(
    kind: &Kind,
    subresource: Subresource,
    current: &Object,
    desired: &Object,
) -> Result<(), Status> {
    let name = current.name();
    let uid = desired.uid();
    if !uid.is_empty() && uid != current.uid() {
        return Err(other_uid(kind, name, uid, current.uid()));
    }

    // Only a delete may start a deletion.
    if subresource == Subresource::Main && !current.is_deleting() {
        let mut causes = Causes::default();
        for field in ["/metadata/deletionTimestamp", "/metadata/deletionGracePeriodSeconds"] {
            if desired.get(field).is_some() {
                causes.unchanged(current, desired, field);
            }
        }
        causes.into_result(kind, name)?;
    }

    match desired.text("/metadata/resourceVersion").unwrap_or("") {
        "" | "0"
            if !kind.update_strategy().allow_unconditional_update()
                && subresource != Subresource::Scale =>
        {
            let cause = validate::invalid_value(
                "metadata.resourceVersion",
                &0.into(),
                "must be specified for an update",
            );
            Err(Status::invalid_as(&kind.group, &kind.plural, name, vec![cause]))
        }
        "" | "0" => Ok(()),
        version => {
            let revision = super::parse_revision(version)?;
            if current.resource_version() == Some(revision) {
                Ok(())
            } else {
                Err(Status::modified(kind, name))
            }
        }
    }
}

/// The conflict for a failed UID precondition.
fn other_uid(kind: &Kind, name: &str, desired: &str, stored: &str) -> Status {
    let why = format!(
        "Precondition failed: UID in precondition: {desired}, UID in object meta: {stored}"
    );
    Status::conflict(kind, name, &why)
}
