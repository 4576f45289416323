//! The next step in the life of one volume's directory on one node. Pure.
//!
//! A volume is created only after its directory, so a missing directory is never replaced by an
//! empty one. Files are removed only for a volume that is already terminating, which no claim can
//! take any more, and the volume goes only after them.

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
    DeleteVolume,
    RemoveFinalizer,
}

pub(super) fn plan(state: State, order: Option<&Order>) -> Step {
    match (state, order.map(|order| (order.action, order.done))) {
        (State::Wanted, Some((Action::Make, true))) => Step::CreateVolume,
        (State::Destroyed, Some((Action::Remove, true))) | (State::Abandoned, None) => {
            Step::RemoveFinalizer
        }
        (State::Wanted, Some((Action::Make, false)))
        | (State::Destroyed, Some((Action::Remove, false)))
        | (State::Absent, Some((Action::Discard, false)))
        | (State::Absent | State::Kept, None) => Step::Wait,
        (State::Wanted, _) => Step::Order(Action::Make),
        (State::Destroyed, _) => Step::Order(Action::Remove),
        (State::Absent, Some((Action::Make, _))) => Step::Order(Action::Discard),
        (State::Released, _) => Step::DeleteVolume,
        (State::Absent | State::Kept | State::Abandoned, Some(_)) => Step::Withdraw,
    }
}

#[cfg(test)]
mod tests {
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
                (Step::CreateVolume, _) => state = State::Kept,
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
}
