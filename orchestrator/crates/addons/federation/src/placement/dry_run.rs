//! Reads from a hub what the planner needs to preview a change of policies, for `federation plan`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::Timestamp;

use super::POLICY;
use super::overview::Overview;
use super::plan::{Policy, Snapshot, Template};
use crate::connection::other;
use crate::member::Member;
use crate::names::{CLUSTER_PROFILE, CRD, SYSTEM_NAMESPACE, WORK, member_of_namespace};
use crate::work::model::Work;
use crate::work::resource::{Resource, list_path};
use crate::{Api, Error};
use api::{Key, Object};

/// What would become of the copies with these policies. `None` deletes one.
pub(crate) async fn dry_run(
    hub: &Api,
    changes: &BTreeMap<Key, Option<Object>>,
) -> Result<Overview<4>, Error> {
    let mut snapshot = Snapshot { now: Timestamp::now(), ..Snapshot::default() };
    let stored = hub.list(&POLICY.list_path(None)).await?;
    let unchanged = stored.iter().filter(|policy| !changes.contains_key(&policy.key()));
    for policy in unchanged.chain(changes.values().flatten()) {
        snapshot.policies.insert(policy.key(), Arc::new(Policy::of(policy).map_err(other)?));
    }
    let profiles = hub.list(&CLUSTER_PROFILE.list_path(Some(SYSTEM_NAMESPACE))).await?;
    snapshot.members = profiles.iter().filter_map(Member::of).map(Arc::new).collect();
    let mut add = |object: Object| {
        let member = object.namespace().and_then(member_of_namespace);
        if let Some((member, work)) = member.zip(Work::of(&object).map(Arc::new)) {
            snapshot.index.set(&work.spec.object, member, Some(&work));
        }
    };
    hub.list_each(&WORK.list_path(None), &mut add).await?;
    let namespaces = BTreeSet::from_iter(changes.keys().filter_map(|key| key.namespace.as_deref()));
    snapshot.templates = templates(hub, |_| true, &|name| namespaces.contains(name)).await?;
    Ok(snapshot.preview())
}

/// The templates of some kinds, in some namespaces and in none.
pub(super) async fn templates(
    hub: &Api,
    kinds: fn(&Resource) -> bool,
    namespaces: &(dyn Fn(&str) -> bool + Sync),
) -> Result<Vec<Arc<Template>>, Error> {
    let mut templates = Vec::new();
    let mut resources = Vec::from_iter(Resource::built_in());
    hub.list_each(&CRD.list_path(None), &mut |crd| resources.extend(Resource::of_crd(&crd)))
        .await?;
    for resource in resources.into_iter().filter(kinds).map(Arc::new) {
        let mut add = |object: Object| {
            if object.namespace().is_none_or(namespaces) {
                templates.extend(Template::of(&resource, object).map(Arc::new));
            }
        };
        hub.list_each(&list_path(&resource.name, &resource.version, ""), &mut add).await?;
    }
    Ok(templates)
}
