//! The end of a copy: it is deleted with its template, or withdrawn by a change of placement.
//!
//! Only a deletion may destroy data. The hub withdraws no copy of a kind that holds data, and the
//! agent none that it finds to own some. Nor does an object lose its last copies unless its template
//! asks for that, because a policy that places it nowhere is mostly a typo.

use super::divide::is_healthy;
use super::status::CopyStatus;
use super::{Action, Input, Plan, Targets};
use crate::member::Member;
use crate::work::model::{Kept, Phase, Spec, Work};

impl Plan {
    /// Deals with the copy of a deleted template.
    pub(super) fn delete(&mut self, input: &Input, member: &Member, work: &Work) {
        let orphan = input.orphaned.as_ref() == Some(&work.spec.template_uid);
        if is_gone(work) || (orphan && work.spec.is_data()) {
            self.actions.push((member.name.clone(), Action::Remove));
        } else if !work.spec.delete || work.spec.keep_data {
            self.order_deletion(member, Spec { orphan, keep_data: false, ..work.spec.clone() });
        }
    }

    /// Deals with a copy that is no longer placed in its member. Returns its status if that still
    /// counts for the template.
    pub(super) fn withdraw(
        &mut self,
        input: &Input,
        targets: &Targets<'_>,
        member: &Member,
        work: &Work,
    ) -> Option<CopyStatus> {
        if is_gone(work) {
            self.actions.push((member.name.clone(), Action::Remove));
            return None;
        }
        if work.spec.delete || input.required_in.contains_key(&member.name) {
            self.amend(member, work, work.spec.kept, &input.pod_security);
            let why = &work.report.message;
            match work.phase() {
                Phase::Kept => {
                    self.warn("Kept", member, &format!("{why}: {}", Kept::Data.explain()))
                }
                Phase::Rejected => self.warn("Rejected", member, why),
                _ => {}
            }
            return None;
        }
        let Some(kept) = reason_to_keep(input, targets, work) else {
            self.order_deletion(member, Spec { keep_data: true, ..work.spec.clone() });
            return None;
        };
        self.amend(member, work, Some(kept), &input.pod_security);
        if kept != Kept::Moving {
            self.warn("Kept", member, &kept.explain());
        }
        // It runs, but no change of the template reaches it, so it ends no rollout.
        targets
            .is_empty()
            .then(|| CopyStatus::new(Phase::Pending, work.report.replicas, &work.report))
    }

    fn order_deletion(&mut self, member: &Member, spec: Spec) {
        let spec = Spec { delete: true, kept: None, revision: spec.revision + 1, ..spec };
        self.actions.push((member.name.clone(), Action::Write(Box::new(spec), None)));
    }
}

/// Whether the member has confirmed that it has no copy, and will make none.
fn is_gone(work: &Work) -> bool {
    work.phase() == Phase::Deleted && (work.spec.delete || work.spec.kept == Some(Kept::Data))
}

fn reason_to_keep(input: &Input, targets: &Targets<'_>, work: &Work) -> Option<Kept> {
    let template = input.template.as_ref()?;
    if work.spec.is_data() || template.deletes_claims {
        return Some(Kept::Data);
    }
    let deletes_nothing = work.phase() == Phase::Conflict || input.id.contains_objects();
    let needs_no_successor = template.is_finished && input.selects_a_member();
    if template.is_withdrawn || work.spec.is_dependency || deletes_nothing || needs_no_successor {
        return None;
    }
    if targets.values().all(|target| target.is_dependency) {
        return Some(Kept::Unplaced);
    }
    // Divided replicas have moved before their member ceases to be a target.
    let has_moved = input.divided_replicas().is_some() || has_successor(input, targets, work);
    (!has_moved).then_some(Kept::Moving)
}

/// Whether a healthy target has a copy, which must be ready if that of `work` serves.
fn has_successor(input: &Input, targets: &Targets<'_>, work: &Work) -> bool {
    let serves = work.report.phase >= Phase::Ready || work.report.available_replicas > Some(0);
    let members = input
        .members
        .iter()
        .filter(|member| is_healthy(member) && targets.contains_key(&*member.name));
    let mut phases =
        members.filter_map(|member| input.active_work(member)).map(|work| work.phase());
    phases.any(|phase| if serves { phase >= Phase::Ready } else { phase.is_observed() })
}
