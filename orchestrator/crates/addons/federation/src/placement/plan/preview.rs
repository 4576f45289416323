//! Where the planner would end: its plans, carried out in memory by members that do as told.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::Timestamp;

use super::divide::is_healthy;
use super::{Action, Index, Input, Policy, Template, connected_since, plan};
use crate::member::Member;
use crate::placement::overview::Overview;
use crate::work::model::{Kept, Phase, Report, Work};
use api::Key;

/// A move takes four rounds, and each level of dependencies two more.
const ROUNDS_MAX: usize = 16;

/// The objects of a hub.
#[derive(Default)]
pub(crate) struct Snapshot {
    pub(crate) templates: Vec<Arc<Template>>,
    pub(crate) policies: BTreeMap<Key, Arc<Policy>>,
    pub(crate) members: Vec<Arc<Member>>,
    pub(crate) index: Index,
    pub(crate) now: Timestamp,
}

impl Snapshot {
    /// A row for each copy that changes: its namespace, `deployment/web`, its member, the change.
    pub(crate) fn preview(&mut self) -> Overview<4> {
        let before =
            Vec::from_iter(self.templates.iter().map(|template| self.index.works(&template.id)));
        let mut rows = Vec::new();
        let mut notes = BTreeSet::new();
        for _ in 0..ROUNDS_MAX {
            if !self.advance(&mut notes) {
                break;
            }
        }
        for (template, before) in self.templates.iter().zip(before) {
            let after = self.index.works(&template.id);
            for Member { name, .. } in self.members.iter().map(Arc::as_ref) {
                let old = before.get(name).map(Arc::as_ref).filter(|work| !work.spec.delete);
                let new = after.get(name).map(Arc::as_ref).filter(|work| !work.spec.delete);
                let Some(change) = describe(old, new) else { continue };
                notes.extend(new.and_then(Work::kept).map(Kept::legend));
                rows.push([template.id.namespace.clone(), title(template), name.clone(), change]);
            }
        }
        rows.sort();
        Overview { rows, notes }
    }

    /// Plans each template once. Returns whether that has changed a Work.
    fn advance(&mut self, notes: &mut BTreeSet<String>) -> bool {
        let mut has_changed = false;
        for template in &self.templates {
            let input = self.input(template);
            let plan = plan(&input);
            notes.extend(plan.warnings.iter().filter_map(|(reason, why)| match *reason {
                "NoMember" => Some(format!("warning: {why}")),
                "OverrideFailed" => {
                    Some(format!("warning: an override fails for {} in {why}", title(template)))
                }
                _ => None,
            }));
            for (member, action) in plan.actions {
                let answers =
                    self.members.iter().any(|known| known.name == member && is_healthy(known));
                let old = input.works.get(&member).map(|work| (**work).clone()).unwrap_or_default();
                self.index.set(&input.id, &member, carry_out(old, action, answers).as_ref());
                has_changed = true;
            }
        }
        has_changed
    }

    /// A row for each cause that keeps a template from a member, and so shows in no Work: its
    /// namespace, `deployment/web`, a reason and a message.
    pub(crate) fn obstacles(&self) -> Vec<[String; 4]> {
        let mut rows = Vec::new();
        for template in &self.templates {
            let input = self.input(template);
            let has_overrides = input.policy.as_ref().is_some_and(|it| !it.overrides.is_empty());
            let warnings = if has_overrides { plan(&input).warnings } else { Vec::new() };
            let failed = warnings.into_iter().find(|(reason, _)| *reason == "OverrideFailed");
            rows.extend(input.unplaced().or(failed).map(|(reason, why)| {
                [template.id.namespace.clone(), title(template), reason.to_owned(), why]
            }));
        }
        rows.sort();
        rows
    }

    pub(super) fn policies_in(&self, namespace: &str) -> impl Iterator<Item = &Arc<Policy>> {
        let first = Key::namespaced(namespace, "");
        let from = self.policies.range(first.clone()..);
        from.take_while(move |(key, _)| key.namespace == first.namespace).map(|(_, policy)| policy)
    }

    pub(super) fn policy_of(&self, template: &Template) -> Option<Arc<Policy>> {
        let policies = template.policy_namespaces().flat_map(|name| self.policies_in(name));
        Policy::choose(&Vec::from_iter(policies.cloned()), template)
    }

    fn input(&self, template: &Arc<Template>) -> Input {
        let find_policy = |key: &Key| Ok::<_, !>(self.policies.get(key).cloned());
        let Ok(required_in) = self.index.required_in(&template.id, find_policy);
        Input {
            id: template.id.clone(),
            template: Some(Arc::clone(template)),
            policy: self.policy_of(template),
            required_in,
            members: self.members.clone(),
            works: self.index.works(&template.id),
            connected_since: connected_since(Some(Timestamp::UNIX_EPOCH), &self.members, self.now),
            now: self.now,
            ..Input::default()
        }
    }
}

/// The Work after an action. In a member that `answers`, a new manifest becomes ready.
fn carry_out(mut work: Work, action: Action, answers: bool) -> Option<Arc<Work>> {
    match action {
        Action::Write(spec, Some(_)) => {
            if answers && spec.revision != work.spec.revision {
                let replicas = spec.replicas;
                let ready = Report::new(&spec, Phase::Ready);
                work.report = Report { replicas, available_replicas: replicas, ..ready };
            }
            work.spec = *spec;
        }
        Action::Amend(kept, labels) => {
            work.spec.kept = kept;
            work.spec.pod_security = labels;
        }
        Action::Write(_, None) | Action::Remove => return None,
    }
    Some(Arc::new(work))
}

fn describe(old: Option<&Work>, new: Option<&Work>) -> Option<String> {
    let Some(Work { spec: new, .. }) = new else {
        return old
            .filter(|work| !work.spec.object.contains_objects())
            .map(|_| "withdraw".to_owned());
    };
    let old = old.map(|work| &work.spec);
    let verb = match (old, new.kept) {
        (None, _) => "add".to_owned(),
        (Some(old), _) if old.digest == new.digest && old.kept == new.kept => return None,
        (Some(_), Some(why)) => format!("keep: {why:?}"),
        (Some(old), None) if old.kept.is_some() => "place again".to_owned(),
        (Some(_), None) => "update".to_owned(),
    };
    Some(match (old.and_then(|spec| spec.replicas).unwrap_or(0), new.replicas) {
        (from, Some(to)) if from != to => format!("{verb}, replicas {from} -> {to}"),
        _ => verb,
    })
}

fn title(template: &Template) -> String {
    format!("{}/{}", template.resource.kind.to_lowercase(), template.id.name)
}
