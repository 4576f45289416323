//! Planning by difference decides as a full pass does, at a cost that does not grow with the nodes.

use parking_lot::Mutex;

use super::*;
use crate::count;

use crate::dice::Dice;

const NODES: usize = 6;

fn pick<T: Clone>(dice: &mut Dice, choices: &[T]) -> T {
    choices[dice.roll(choices.len())].clone()
}

impl World {
    fn change_anything(&mut self, dice: &mut Dice) {
        let node = format!("n{}", dice.roll(NODES + 1));
        match dice.roll(60) {
            0 => self.change_spec(dice),
            1..=2 => self.hash = format!("h{}", dice.roll(4)),
            3 => self.millisecond += pick(dice, &[-62_000, -2000, 60_000]),
            4 => drop(self.nodes.remove(&node)),
            5..=9 => {
                let key = pick(dice, &["tolerated", "other"]);
                let effect = pick(dice, &["NoSchedule", "NoExecute", "PreferNoSchedule"]);
                let labels = json!({"disk": pick(dice, &["ssd", "ssd", "hdd"])});
                let spec = json!({"taints": [{"key": key, "effect": effect}]});
                let object = json!({"metadata": {"name": node, "labels": labels}, "spec": spec});
                self.nodes.insert(node, object);
            }
            10 => self.create(&node),
            11..=16 => self.stop(),
            17..=26 => self.start(),
            27..=42 if !self.pods.is_empty() => self.change_pod(&node, dice),
            _ => self.millisecond += count(dice.roll(8)) * 250,
        }
        self.sync_caches();
    }

    fn change_spec(&mut self, dice: &mut Dice) {
        let most = pick(dice, &[json!(1), json!(2), json!("50%")]);
        let rolling = json!({"maxUnavailable": most, "maxSurge": pick(dice, &[&json!(0), &most])});
        let kind = if dice.roll(8) == 0 { "OnDelete" } else { "RollingUpdate" };
        let pod = json!({
            "nodeSelector": {"disk": pick(dice, &[None, None, Some("ssd")])},
            "tolerations": [{"key": "tolerated", "operator": "Exists"}],
        });
        let spec = json!({
            "minReadySeconds": pick(dice, &[0, 1, 3]), "template": {"spec": pod},
            "updateStrategy": {"type": kind, "rollingUpdate": rolling},
        });
        let metadata = json!({"generation": self.set().meta.generation + 1});
        json_patch::merge(&mut self.set, &json!({"metadata": metadata, "spec": spec}));
    }

    fn change_pod(&mut self, node: &str, dice: &mut Dice) {
        let (name, now) = (pick(dice, &names(&self.views())), self.now());
        let patch = match dice.roll(15) {
            0 => json!({"metadata": {"labels": {"a": pick(dice, &["b", "c"])}}}),
            1 => json!({"metadata": {"labels": {HASH_LABEL: pick(dice, &[None, Some("h0")])}}}),
            2 => json!({"metadata": {"ownerReferences": null}}),
            3 => {
                let uid = pick(dice, &["u", "other"]);
                let owner = json!({"kind": "DaemonSet", "uid": uid, "controller": true});
                json!({"metadata": {"ownerReferences": [owner]}})
            }
            4..=5 => json!({"metadata": {"deletionTimestamp": now.to_string()}}),
            6 => json!({"spec": {"nodeName": pick(dice, &[None, Some(node)]), "affinity": null}}),
            7 => json!({"status": {"phase": "Succeeded"}}),
            8..=11 => json!({"status": {"phase": "Failed", "conditions": null}}),
            12 => json!({"status": {"conditions": null}}),
            _ => {
                let since = pick(dice, &[None, Some((now + Duration::from_secs(62)).to_string())]);
                let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": since});
                json!({"status": {"conditions": [ready]}})
            }
        };
        self.patch(&name, &patch);
    }
}

/// Anything changes before a plan, and between it and its writes, of which every fourth fails.
#[test]
fn a_daemon_set_is_planned_as_by_a_full_pass() {
    let mut totals = [0; 6];
    for seed in 0..24 {
        let (mut world, mut dice) = (World::new(NODES, &json!({})), Dice::new(seed));
        world.set["metadata"]["name"] = format!("seed-{seed}").into();
        world.change_spec(&mut dice);
        for _ in 0..120 {
            world.change_anything(&mut dice);
            let plan = world.plan();
            world.change_anything(&mut dice);
            world.execute(&plan, || dice.roll(4) > 0);
            let pods = [&plan.adopt, &plan.release, &plan.delete, &plan.ended].map(Vec::len);
            let all = pods.into_iter().chain([plan.create.len(), usize::from(plan.next.is_some())]);
            totals.iter_mut().zip(all).for_each(|(total, more)| *total += more);
        }
    }
    assert!(totals.iter().all(|total| *total > 5), "every action occurs: {totals:?}");
}

#[test]
fn a_step_of_a_daemon_set_costs_the_same_with_ten_times_the_nodes() {
    for surge in [0, 1] {
        let [small, large] = [10, 100].map(|nodes| {
            let mut world = World::rolling(nodes, json!(1 - surge), json!(surge));
            world.set["spec"]["minReadySeconds"] = 2.into();
            world.settle();
            world.visits = 0;
            // A node joins while all pods wait to become available.
            world.nodes.insert("new".into(), json!({"metadata": {"name": "new"}}));
            world.settle();
            let join = world.visits;

            world.millisecond += 2000;
            world.hash = "h2".into();
            world.plan();
            world.visits = 0;
            for _ in 0..12 {
                world.run();
                world.stop();
                world.start();
                world.millisecond += 1000;
            }
            assert!(world.plan().status.updated_number_scheduled >= 3);
            (join, world.visits)
        });
        assert_eq!(small, large);
    }
}

#[test]
fn nodes_beyond_a_burst_get_their_pods_next() {
    let mut world = World::new(510, &json!({}));
    assert_eq!([world.run().0.len(), world.run().0.len()], [500, 10]);
}

#[test]
fn a_pod_counts_once_while_its_event_is_under_way() {
    let mut world = World::new(1, &json!({}));
    world.settle();
    let (set, now) = (world.set(), world.now());
    let (nodes, pods) = (&world.informers.0.cache, &world.informers.1.cache);
    let tracker = Arc::new(Mutex::new(None::<Tracker>));
    let shared = Arc::clone(&tracker);
    // This handler runs after the cache has changed, and before the tracker's.
    pods.subscribe(move |_| {
        let Some(tracker) = shared.lock().take() else { return };
        let failures = FailedPodBackoff::default();
        let plan = tracker.plan(&Policy::new(&set, "h1", &set.spec.template, &failures, now));
        assert!(plan.create.is_empty() && plan.delete.is_empty());
    });
    let subscribed = Tracker::new(&Cache::default(), nodes, pods);
    *tracker.lock() = Some(subscribed);
    world.patch("p1", &json!({"metadata": {"ownerReferences": null}}));
    assert_eq!(names(&world.plan().adopt), ["p1"]);
    assert!(tracker.lock().is_none(), "the handler has planned");
}

#[test]
fn nothing_is_kept_of_a_deleted_set_and_its_pods() {
    let (mut world, sets) = (World::new(2, &json!({})), Cache::default());
    world.tracker = Tracker::new(&sets, &world.informers.0.cache, &world.informers.1.cache);
    sets.put(world.set());
    world.settle();
    sets.delete(&world.set().meta.key());
    world.pods.clear();
    world.sync_caches();
    assert!(world.tracker.is_empty());
}
