//! The plan against its model, and the requests that it refuses.

mod model;

use self::model::{BACKED_UP, Bug, PARTS, VOLUMES, World};
use super::*;

/// A world whose pod runs on node `a`.
fn running(seed: u64, bug: Option<Bug>) -> World {
    let mut world = World::new(seed, bug);
    world.settle().expect("nothing has happened");
    assert_eq!(world.containers.len(), 1);
    world
}

fn phase(world: &World) -> Option<Phase> {
    world.now.volumes[VOLUMES[0]].status.as_ref().map(|status| status.phase)
}

fn node(world: &World) -> &str {
    world.now.volumes[VOLUMES[0]].node()
}

/// Calls `interrupt` after each third of each step of a request, in a world of its own, and returns
/// those worlds at rest.
fn interrupted(action: Action, interrupt: fn(&mut World)) -> Vec<World> {
    let mut worlds = Vec::new();
    for steps in 0.. {
        let mut world = running(0, None);
        world.set_ready("a", action != Action::Recover);
        world.request(Some(action));
        for _ in 0..steps {
            world.lead(VOLUMES[0], 0);
            world.advance().expect("no write is lost");
        }
        let is_over = phase(&world) == Some(Phase::Succeeded);
        interrupt(&mut world);
        world.settle().unwrap_or_else(|why| panic!("{action:?}, after {steps}: {why}"));
        worlds.push(world);
        if is_over {
            break;
        }
        assert!(steps < 100, "{action:?} does not end");
    }
    worlds
}

#[test]
fn a_request_succeeds_after_a_crash_at_any_step() {
    for (action, target) in [(Action::Move, "b"), (Action::Restore, "a"), (Action::Recover, "b")] {
        for world in interrupted(action, World::crash) {
            assert_eq!((phase(&world), node(&world)), (Some(Phase::Succeeded), target));
            let mounts = Vec::from_iter(world.containers.values().flatten());
            assert_eq!(mounts.len(), VOLUMES.len(), "{action:?}: the pod runs again");
            assert_eq!(world.disks[&mounts[0].1] >= BACKED_UP, action != Action::Move);
            assert!(world.reads <= PARTS * VOLUMES.len() as u64, "{action:?} begins anew");
        }
    }
}

/// Lets the leader and all others act for a while.
fn run(world: &mut World) {
    for _ in 0..300 {
        world.lead(VOLUMES[0], 0);
        world.advance().expect("no write is lost");
    }
}

/// A world whose node `a` is lost, with a request to recover its volumes.
fn recovering() -> World {
    let mut world = running(0, None);
    world.set_ready("a", false);
    world.request(Some(Action::Recover));
    world
}

fn join(world: &mut World, name: &str) {
    let node = Node { uid: name.into(), is_ready: true, ..Node::default() };
    world.change(|objects| _ = objects.nodes.insert(name.into(), node));
}

#[test]
fn a_recovery_outlasts_any_number_of_outages_and_reads_each_part_once() {
    let mut world = recovering();
    world.limits.has_outages = true;
    run(&mut world);
    world.settle().expect("nothing is left over");
    assert_eq!((phase(&world), node(&world)), (Some(Phase::Succeeded), "b"));
    assert_eq!(world.reads, PARTS * VOLUMES.len() as u64);
    assert!(world.reads > FAILURES_MAX.into());
}

#[test]
fn a_restore_waits_for_its_node_and_goes_on_with_its_files() {
    let mut world = running(0, None);
    world.limits.has_outages = true;
    world.request(Some(Action::Restore));
    while world.reads < PARTS - 1 {
        world.lead(VOLUMES[0], 0);
    }
    world.set_ready("a", false);
    run(&mut world);
    assert_eq!(phase(&world), Some(Phase::Pending));

    world.set_ready("a", true);
    world.settle().expect("goes on");
    assert_eq!((phase(&world), world.reads), (Some(Phase::Succeeded), PARTS));
}

#[test]
fn a_recovery_waits_for_a_node_with_room_for_all_of_its_volumes() {
    let mut world = recovering();
    world.limits.capacity.insert("b".into(), 1);
    run(&mut world);
    let status = world.now.volumes[VOLUMES[0]].status.clone().expect("is answered");
    assert_eq!((status.phase, world.used("b")), (Phase::Pending, 0));
    assert!(status.message.contains("node b has only"), "{}", status.message);

    join(&mut world, "c");
    world.settle().expect("goes on");
    assert_eq!((phase(&world), node(&world)), (Some(Phase::Succeeded), "c"));
}

#[test]
fn a_disk_that_fills_anyway_is_cleaned_and_another_is_preferred() {
    let mut world = recovering();
    world.limits.filling.insert("b".into());
    run(&mut world);
    assert!(phase(&world).is_some_and(|phase| !phase.is_final()));

    join(&mut world, "c");
    world.settle().expect("nothing is left over");
    assert_eq!((phase(&world), node(&world), world.used("b")), (Some(Phase::Succeeded), "c", 0));
}

#[test]
fn a_removed_node_keeps_its_files() {
    let mut world = running(0, None);
    world.set_ready("a", false);
    world.request(Some(Action::RecoverIfLost));
    run(&mut world);
    assert_eq!((phase(&world), node(&world)), (Some(Phase::Succeeded), "b"));

    join(&mut world, "a");
    world.containers.clear();
    run(&mut world);
    assert_eq!(world.used("a"), VOLUMES.len() as u64);
}

#[test]
fn damage_is_final_unless_nobody_can_ask_for_an_older_backup() {
    let damage = Damage { cause: "a pack".into(), ..Damage::default() };
    for (action, expected) in [
        (Action::Restore, Phase::Failed),
        (Action::Recover, Phase::Failed),
        (Action::RecoverIfLost, Phase::Pending),
    ] {
        let mut world = running(0, None);
        world.set_ready("a", action == Action::Restore);
        world.request(Some(action));
        while phase(&world) != Some(Phase::Copying) {
            world.lead(VOLUMES[0], 0);
        }

        let mut facts = world.facts(VOLUMES[0]);
        assert!(known_transfers(&facts).is_some());
        facts.volume = conclude(&facts, &Task::Copy, Outcome::Damaged(damage.clone()));
        let status = facts.volume.answer().expect("is answered");
        assert_eq!((status.phase, status.message.ends_with("a pack")), (expected, true));
        assert_eq!(known_transfers(&facts).is_none(), expected == Phase::Pending);
    }
}

#[test]
fn a_cancelled_or_failed_move_leaves_the_volumes_where_they_were() {
    let cancel: fn(&mut World) = |world| world.request(None);
    let lose_target: fn(&mut World) = |world| world.set_ready("b", false);
    for (interrupt, end) in [(cancel, Phase::Cancelled), (lose_target, Phase::Failed)] {
        let worlds = interrupted(Action::Move, interrupt);
        assert!(worlds.iter().filter(|world| phase(world) == Some(end)).count() > 10);
        for world in worlds.iter().filter(|world| phase(world) != Some(Phase::Succeeded)) {
            assert_eq!((node(world), world.containers.len()), ("a", 1));
        }
    }
}

#[test]
fn a_node_that_returns_ends_a_recovery_or_gives_up_its_copy() {
    let worlds = interrupted(Action::Recover, |world| world.set_ready("a", true));
    let ends = BTreeSet::from_iter(worlds.iter().map(|it| format!("{:?} {}", phase(it), node(it))));
    assert_eq!(Vec::from_iter(ends), ["Some(Failed) a", "Some(Succeeded) b"]);
    assert!(worlds.iter().all(|world| world.disks.len() == VOLUMES.len()));
}

#[test]
fn an_old_copy_is_ordered_again_from_a_machine_that_joins_anew() {
    let mut world = running(0, None);
    world.set_ready("a", false);
    world.request(Some(Action::Recover));
    world.settle().expect("is recovered");
    assert_eq!(world.disks.len(), 2 * VOLUMES.len());
    let joined = Node { uid: "new".into(), is_ready: true, ..Node::default() };
    world.change(|objects| _ = objects.nodes.insert("a".into(), joined));
    world.settle().expect("nothing is left over");
    assert!(world.now.volumes.values().all(|volume| volume.old_copies.is_empty()));
}

#[test]
fn a_budget_keeps_the_pod_running_and_its_volumes_free() {
    let mut world = running(0, None);
    world.budget_allows = false;
    world.request(Some(Action::Move));
    for _ in 0..60 {
        world.lead(VOLUMES[0], 0);
        world.advance().expect("no write is lost");
        assert!(world.now.volumes.values().all(|volume| volume.hold.is_none()));
    }
    assert_eq!((phase(&world), world.containers.len()), (Some(Phase::Blocked), 1));
    world.settle().expect("goes on");
    assert_eq!(node(&world), "b");
}

/// Moves back and forth under random faults. Returns how many moves have succeeded.
fn moves(seed: u64, bug: Option<Bug>) -> Result<usize, String> {
    let mut world = running(seed, bug);
    let mut succeeded = 0;
    for _ in 0..1500 {
        if world.now.volumes[VOLUMES[0]].open_request().is_none() {
            succeeded += usize::from(phase(&world) == Some(Phase::Succeeded));
            world.request(Some(Action::Move));
        }
        world.disturb()?;
    }
    world.settle().map(|()| succeeded)
}

#[test]
fn no_write_is_lost_under_random_faults() {
    let count = |seed| moves(seed, None).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    assert!((0..40).map(count).sum::<usize>() > 40);
}

#[test]
fn the_model_notices_each_safeguard_that_is_left_out() {
    for bug in [Bug::KubeletIgnoresHold, Bug::NodeDoesNotConfirm, Bug::SuccessorReusesDirectories] {
        assert!((0..200).any(|seed| moves(seed, Some(bug)).is_err()), "{bug:?}");
    }
}

#[test]
fn a_request_that_would_do_harm_fails_before_anything_is_copied() {
    let first_step = |action, change: fn(&mut Facts)| {
        let mut world = running(0, None);
        world.request(Some(action));
        world.crash();
        let mut facts = world.facts(VOLUMES[0]);
        change(&mut facts);
        match plan(&facts) {
            Step::Write(change) => {
                change.1.status.map(|it| format!("{:?}: {}", it.phase, it.message))
            }
            other => Some(format!("{other:?}")),
        }
        .unwrap_or_default()
    };
    let bare: fn(&mut Facts) = |facts| facts.pods[0].has_controller = false;
    let forced: fn(&mut Facts) = |facts| {
        facts.pods[0].has_controller = false;
        facts.volume.request.iter_mut().for_each(|request| request.force = true);
    };
    let cases: [(_, fn(&mut Facts), _); 8] = [
        (Action::Move, bare, "Failed: pod  has no controller"),
        (Action::Restore, bare, "Failed: pod  has no controller"),
        (Action::Move, forced, "Run(Prepare)"),
        (Action::RecoverIfLost, bare, "Run(Prepare)"),
        (Action::Recover, |_| (), "Failed: node a is ready"),
        (Action::Move, |facts| facts.nodes.clear(), "Failed: node a is not ready"),
        (Action::Move, |facts| facts.is_deleting = true, "Failed: the volume is being deleted"),
        (Action::Move, |facts| facts.queued = Some("busy".into()), "Pending: busy"),
    ];
    for (action, change, expected) in cases {
        let step = first_step(action, change);
        assert!(step.starts_with(expected), "{action:?}: {step}");
    }
}

#[test]
fn a_restore_answers_the_same_request_of_a_volume_that_it_brings_along() {
    let restore =
        |id: &str, at| Request { id: id.into(), action: Action::Restore, at, ..Request::default() };
    let transfer = |name: &str| Transfer {
        volume: name.into(),
        path: format!("/storage/{name}_n_c_7"),
        ..Transfer::default()
    };
    let status = Status {
        id: "1".into(),
        phase: Phase::Switching,
        node: "a".into(),
        transfers: VOLUMES.map(transfer).into(),
        ..Status::default()
    };
    let asked = Volume {
        name: VOLUMES[0].into(),
        request: Some(restore("1", None)),
        status: Some(status),
        ..Volume::default()
    };

    for (at, is_answered) in [(None, true), (Some(jiff::Timestamp::UNIX_EPOCH), false)] {
        let request = Some(restore("2", at));
        let fellow = Volume { name: VOLUMES[1].into(), request, ..Volume::default() };
        let group = vec![fellow, asked.clone()];
        let Step::Write(change) = plan(&Facts { volume: asked.clone(), group, ..Facts::default() })
        else {
            panic!("it is not switched");
        };
        assert_eq!((change.1.node(), change.1.open_request().is_none()), ("a", is_answered));
    }
}
