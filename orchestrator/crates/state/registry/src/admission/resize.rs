//! The plugins `PodResizeValidator` and `PersistentVolumeClaimResize`: growth that could never be
//! carried out is refused.

use super::Attempt;
use crate::{Registry, Subresource};
use api::kinds::storage::CLASS_ANNOTATION;
use api::kinds::{NODE, PERSISTENT_VOLUME_CLAIM, POD, STORAGE_CLASS};
use api::resources::{self, PodResources, RESIZABLE, scalar};
use api::status::Cause;
use api::{Key, Object, Quantity, Status};

impl Registry {
    pub(super) async fn check_resize(&self, attempt: &Attempt<'_>) -> Result<(), Status> {
        let Attempt { kind, part: subresource, before: Some(before), after: Some(after), .. } =
            *attempt
        else {
            return Ok(());
        };
        let size =
            |claim: &Object| Quantity::from_json(claim.get("/spec/resources/requests/storage")?);
        if subresource == Subresource::Resize
            && before.generation() != after.generation()
            && self.is_enabled(super::Plugin::PodResizeValidator)
        {
            Box::pin(self.check_node_capacity(attempt)).await
        } else if kind == &*PERSISTENT_VOLUME_CLAIM
            && size(after) > size(before)
            && self.is_enabled(super::Plugin::PersistentVolumeClaimResize)
        {
            Box::pin(self.check_expandable(attempt, before)).await
        } else {
            Ok(())
        }
    }

    async fn check_node_capacity(&self, attempt: &Attempt<'_>) -> Result<(), Status> {
        let Some(name) = POD.scheme().node_name(attempt.object()) else { return Ok(()) };
        let node = self.find(&NODE, &Key::cluster(name)).await?;
        let node = node.ok_or_else(|| attempt.forbidden(&format!("node {name:?} not found")))?;
        let allocatable = resources::read(&node["status"]["allocatable"]);
        let requests = PodResources::of(attempt.object()).requests();
        let lacking = RESIZABLE.iter().filter_map(|name| {
            let wants = scalar(&requests, name);
            let has = scalar(&allocatable, name);
            (wants > has).then(|| format!("{name}, requested: {wants}, allocatable: {has}"))
        });
        let lacking = lacking.collect::<Vec<_>>().join("; ");
        if lacking.is_empty() {
            return Ok(());
        }
        let mut status =
            attempt.forbidden(&format!("node didn't have enough allocatable resources: {lacking}"));
        let cause = Cause { reason: "NodeCapacity", message: String::new(), field: String::new() };
        status.details.get_or_insert_default().causes.push(cause);
        Err(status)
    }

    /// Validation has refused the growth of a claim that is not bound.
    async fn check_expandable(&self, attempt: &Attempt<'_>, claim: &Object) -> Result<(), Status> {
        let class =
            claim.annotation(CLASS_ANNOTATION).or_else(|| claim.text("/spec/storageClassName"));
        if let Some(class) = class.filter(|name| !name.is_empty())
            && let Some(class) = self.find(&STORAGE_CLASS, &Key::cluster(class)).await?
            && class.flag("/allowVolumeExpansion")
        {
            return Ok(());
        }
        Err(attempt.forbidden(
            "only dynamically provisioned pvc can be resized and the storageclass that provisions \
             the pvc must support resize",
        ))
    }
}
