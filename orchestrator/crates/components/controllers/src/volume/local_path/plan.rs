//! The next step in the life of one volume's directory on one node. Pure.
//!
//! A volume is created only after its directory, so a missing directory is never replaced by an
//! empty one. Files are removed only for a volume that is already terminating, which no claim can
//! take any more, and the volume goes only after them.

use api::Quantity;
use api::quantity::Format;
use controller_runtime::local_path::trash::DeletedClaim;
use controller_runtime::local_path::{Action, Order};
use controller_runtime::view::{PersistentVolume, PersistentVolumeClaim};

/// What claim and volume ask for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    /// There is no volume on this node, and no claim waits for one.
    Absent,
    /// A claim waits for the volume.
    Wanted,
    /// The volume is to stay.
    Kept,
    /// Its size is enforced, and its claim asks for more.
    Growing,
    /// Its claim is gone, and its policy is `Delete`.
    Released,
    /// It is terminating, and its files are to go with it.
    Destroyed,
    /// It is terminating, and its files are to stay.
    Abandoned,
}

impl State {
    /// The state of a volume; `claim` has the name in its `claimRef` now.
    pub(super) fn of(volume: &PersistentVolume, claim: Option<&PersistentVolumeClaim>) -> Self {
        let phase = volume.status.phase.as_str();
        let destroy = phase == "Released"
            && volume.is_released(claim)
            && volume.spec.persistent_volume_reclaim_policy == "Delete";
        match (volume.meta.is_deleting() && phase != "Bound", destroy) {
            (false, false) => Self::Kept,
            (false, true) => Self::Released,
            (true, true) => Self::Destroyed,
            (true, false) => Self::Abandoned,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Wait,
    Order(Action),
    /// Remove the order from the Node.
    Withdraw,
    CreateVolume,
    /// Write the new size into volume and claim.
    RecordSize,
    DeleteVolume,
    RemoveFinalizer,
}

pub(super) fn plan(state: State, order: Option<&Order>) -> Step {
    match (state, order.map(|order| (order.action, !order.is_open()))) {
        (State::Wanted, Some((Action::Make, true))) => Step::CreateVolume,
        (State::Growing, Some((Action::Make, true))) => Step::RecordSize,
        (State::Destroyed, Some((Action::Remove, true))) | (State::Abandoned, None) => {
            Step::RemoveFinalizer
        }
        (State::Wanted | State::Growing, Some((Action::Make, false)))
        | (State::Destroyed, Some((Action::Remove, false)))
        | (State::Absent, Some((Action::Discard, false)))
        | (State::Absent | State::Kept, None) => Step::Wait,
        (State::Wanted | State::Growing, _) => Step::Order(Action::Make),
        (State::Destroyed, _) => Step::Order(Action::Remove),
        (State::Absent, Some((Action::Make, _))) => Step::Order(Action::Discard),
        (State::Released, _) => Step::DeleteVolume,
        (State::Absent | State::Kept | State::Abandoned, Some(_)) => Step::Withdraw,
    }
}

/// The order to write in place of one that is `found` with other terms than are `wanted`.
pub(super) fn amend(mut wanted: Order, found: Option<&Order>) -> Option<Order> {
    let terms = |order: &Order| (order.size, order.exists, order.from_trash.clone());
    let found =
        found.filter(|found| found.action == wanted.action && terms(found) != terms(&wanted))?;
    if terms(found) == (None, false, None) {
        // That kubelet has dropped the terms, and would do so again. See `Order::is_open`.
        wanted.done = true;
        wanted.error = Some("the node runs an older release, which cannot do this".to_owned());
    }
    Some(wanted)
}

/// Why a claim does not get the files of a deleted one, if it does not.
pub(super) fn refusal(
    deleted: &DeletedClaim,
    claim: &PersistentVolumeClaim,
    namespace_uid: &str,
) -> Option<String> {
    if deleted.namespace != claim.meta.namespace || deleted.namespace_uid != namespace_uid {
        return Some(
            "the deleted claim was in another namespace, or an earlier one of this name".into(),
        );
    }
    let size = Quantity::from_units(deleted.bytes);
    let too_small = || {
        format!(
            "the deleted claim had {}: request at least that size",
            size.to_text(Format::Binary)
        )
    };
    (claim.size() < size).then(too_small)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The steps until nothing is left to do, with a node that answers every order.
    fn steps(mut state: State, open: Option<Action>) -> Vec<Step> {
        let new = |action| Order::new(action, "/storage/v_n_c".into());
        let (mut order, mut steps) = (open.map(new), Vec::new());
        loop {
            let step = plan(state, order.as_ref());
            match (step, &mut order) {
                (Step::Wait, None) => return steps,
                (Step::Wait, Some(order)) => assert!(!std::mem::replace(&mut order.done, true)),
                (Step::Order(action), _) => order = Some(new(action)),
                (Step::Withdraw, _) => order = None,
                (Step::CreateVolume | Step::RecordSize, _) => state = State::Kept,
                (Step::DeleteVolume, _) => state = State::Destroyed,
                (Step::RemoveFinalizer, _) => state = State::Absent,
            }
            steps.push(step);
        }
    }

    #[test]
    fn a_directory_is_made_before_its_volume_and_removed_before_it_goes() {
        use Step::{CreateVolume, DeleteVolume, Order, RemoveFinalizer, Wait, Withdraw};
        assert_eq!(steps(State::Wanted, None), [Order(Action::Make), Wait, CreateVolume, Withdraw]);
        assert_eq!(
            steps(State::Released, None),
            [DeleteVolume, Order(Action::Remove), Wait, RemoveFinalizer, Withdraw]
        );
    }

    #[test]
    fn an_order_that_is_no_longer_wanted_removes_no_file() {
        use Step::{Order, RemoveFinalizer, Wait, Withdraw};
        let removal = Some(Action::Remove);
        assert_eq!(steps(State::Abandoned, removal), [Withdraw, RemoveFinalizer]);
        assert_eq!(steps(State::Absent, removal), [Withdraw]);
        assert_eq!(steps(State::Kept, removal), [Withdraw]);
        let made = Some(Action::Make);
        assert_eq!(steps(State::Absent, made), [Order(Action::Discard), Wait, Withdraw]);
    }

    #[test]
    fn a_size_is_recorded_only_after_the_node_has_grown_the_volume() {
        use Step::{Order, RecordSize, Wait, Withdraw};
        assert_eq!(steps(State::Growing, None), [Order(Action::Make), Wait, RecordSize, Withdraw]);
    }

    #[test]
    fn the_plain_directory_of_an_older_kubelet_is_not_taken_for_what_was_ordered() {
        let mut answer = Order::new(Action::Make, "/storage/v_n_c".into());
        let (mut sized, mut returned) = (answer.clone(), answer.clone());
        (sized.size, returned.from_trash) = (Some(1), Some("uid".to_owned()));
        assert_eq!(amend(answer.clone(), Some(&answer)), None);
        answer.done = true;
        for wanted in [sized, returned] {
            let next = amend(wanted.clone(), Some(&answer)).expect("is ordered again");
            assert!(next.done && next.is_open(), "only a newer kubelet takes it up");
            assert_eq!(amend(wanted, Some(&next)), None);
            assert_eq!(plan(State::Wanted, Some(&next)), Step::Wait);
        }
    }

    #[test]
    fn only_its_own_namespace_gets_a_deleted_claim_and_at_its_full_size() {
        let (namespace, namespace_uid) = ("shop".to_owned(), "first".to_owned());
        let deleted = DeletedClaim { namespace, namespace_uid, bytes: 2048, ..Default::default() };
        for (namespace, uid, size, is_served) in [
            ("shop", "first", "2Ki", true),
            ("shop", "first", "1Ki", false),
            ("shop", "second", "2Ki", false),
            ("other", "first", "2Ki", false),
        ] {
            let spec = json!({"resources": {"requests": {"storage": size}}});
            let claim = json!({"metadata": {"namespace": namespace}, "spec": spec});
            let claim = serde_json::from_value(claim).expect("a claim");
            assert_eq!(
                refusal(&deleted, &claim, uid).is_none(),
                is_served,
                "{namespace} {uid} {size}"
            );
        }
    }
}
