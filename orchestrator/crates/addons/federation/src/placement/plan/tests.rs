//! Plans, carried out on Works in memory with members that report when they are told to.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::json;

use super::divide::apportion;
use super::*;
use crate::member::Capacity;
use crate::work::model::WITHDRAW;
use crate::work::resource::Resource;

const ALL: [&str; 3] = ["ap", "eu", "us"];

fn object(value: Value) -> Object {
    Object::from_value(value).expect("an object")
}

/// `kind` is a built-in kind, or else the name of a CRD.
fn template(kind: &str, fields: &Value) -> Option<Arc<Template>> {
    let resource = Resource::built_in().find(|it| it.kind == kind);
    let resource = resource.unwrap_or_else(|| Resource {
        name: kind.into(),
        is_custom: true,
        ..Resource::default()
    });
    let mut value = json!({"kind": kind, "metadata": {"namespace": "a", "name": "web", "uid": "1", "generation": 1}});
    json_patch::merge(&mut value, fields);
    Template::of(&Arc::new(resource), object(value)).map(Arc::new)
}

fn named_policy(namespace: &str, name: &str, spec: &Value) -> Arc<Policy> {
    let policy = json!({"metadata": {"namespace": namespace, "name": name}, "spec": spec});
    Arc::new(Policy::of(&object(policy)).expect("a policy"))
}

fn policy(spec: &Value) -> Option<Arc<Policy>> {
    Some(named_policy("a", "p", spec))
}

fn divided(mut spec: Value) -> Value {
    spec["placement"]["replicaScheduling"] = "Divided".into();
    spec
}

impl Input {
    fn with(kind: &str, spec: &Value, policy_spec: &Value) -> Self {
        let template = template(kind, &json!({"spec": spec}));
        let mut input = Self {
            id: template.as_ref().expect("a template").id.clone(),
            template,
            policy: policy(policy_spec),
            members: ALL.map(|it| Arc::new(Member { name: it.into(), ..Member::default() })).into(),
            ..Self::default()
        };
        input.settle();
        input
    }

    fn running(replicas: i64, policy: &Value) -> Self {
        let mut input = Self::with("Deployment", &json!({"replicas": replicas}), policy);
        input.ready(&ALL);
        input
    }

    /// Carries out plans until one writes nothing, and returns the orders.
    fn settle(&mut self) -> String {
        self.connected_since = connected_since(self.connected_since, &self.members, self.now);
        for round in 0.. {
            assert!(round < 5, "the plans do not settle");
            let Plan { actions, status, .. } = plan(self);
            if actions.is_empty() && status.is_none() {
                break;
            }
            if let Some((template, status)) = self.template.as_mut().zip(status) {
                Arc::make_mut(template).status = status.into();
            }
            for (member, action) in actions {
                match action {
                    Action::Write(spec, _) => {
                        Arc::make_mut(self.works.entry(member).or_default()).spec = *spec
                    }
                    Action::Amend(kept, labels) => {
                        let spec = &mut Arc::make_mut(self.works.entry(member).or_default()).spec;
                        (spec.kept, spec.pod_security) = (kept, labels);
                    }
                    Action::Remove => drop(self.works.remove(&member)),
                }
            }
        }
        let orders = self.works.iter().map(|(member, work)| match work.spec.replicas {
            _ if work.spec.delete => format!("{member}=delete"),
            Some(replicas) => format!("{member}={replicas}"),
            None => member.clone(),
        });
        Vec::from_iter(orders).join(" ")
    }

    fn update(&mut self, spec: &Value) -> String {
        let old = self.template.take().expect("a template");
        let fields = json!({"metadata": {"generation": old.generation + 1}, "spec": spec, "status": old.status});
        self.template = template(&old.resource.kind, &fields);
        self.settle()
    }

    fn report(&mut self, member: &str, status: &Value) -> String {
        let work = Arc::make_mut(self.works.get_mut(member).expect("a Work"));
        let spec = json!({"replicas": work.spec.replicas});
        let copy = object(json!({"metadata": {"generation": 7}, "spec": spec, "status": status}));
        work.report = Report::of_copy(&work.spec, &copy);
        if work.spec.delete {
            work.report = Report::new(&work.spec, Phase::Deleted);
        }
        self.settle()
    }

    fn ready(&mut self, members: &[&str]) -> String {
        for member in members {
            let Some(work) = self.works.get(*member) else { continue };
            self.report(member, &pods(work.spec.replicas.unwrap_or(0)));
        }
        self.settle()
    }

    /// Makes these members silent and all others healthy, and lets time pass.
    fn silence(&mut self, silent: &[&str], seconds: i64) -> String {
        for member in self.members.iter_mut().map(Arc::make_mut) {
            let since = member.unhealthy_since.unwrap_or(self.now);
            member.unhealthy_since = silent.contains(&member.name.as_str()).then_some(since);
        }
        self.settle();
        self.now += SignedDuration::from_secs(seconds);
        self.settle()
    }

    fn place(&mut self, members: &[&str]) -> String {
        self.policy = policy(&json!({"placement": {"clusterNames": members}}));
        self.settle()
    }

    fn kept(&self) -> Vec<Kept> {
        self.works.values().filter_map(|it| it.kept()).collect()
    }

    fn status(&self) -> Object {
        self.template.as_ref().expect("a template").status.parse()
    }

    /// The reason and the message of the template's condition.
    fn failure(&self) -> Option<(String, String)> {
        let template = object(json!({"status": self.status().into_value()}));
        let condition = template.condition(explain::FAILURE)?;
        Some((condition["reason"].as_str()?.into(), condition["message"].as_str()?.into()))
    }

    /// The observed generation, and all, updated and available replicas.
    fn counts(&self) -> [i64; 4] {
        ["/observedGeneration", "/replicas", "/updatedReplicas", "/availableReplicas"]
            .map(|field| self.status().int(field).unwrap_or(0))
    }
}

fn pods(count: i64) -> Value {
    json!({"observedGeneration": 7, "replicas": count, "updatedReplicas": count, "availableReplicas": count})
}

#[test]
fn apportioning_equals_handing_out_one_by_one() {
    let mut rng = StdRng::seed_from_u64(1);
    for _ in 0..100 {
        let mut weights = vec![rng.random_range(1..50)];
        weights.extend((0..rng.random_range(0..6)).map(|_| rng.random_range(0..9_i64)));
        let mut shares = vec![0; weights.len()];
        for total in 0..60 {
            assert_eq!(apportion(total, &weights), shares, "{total} by {weights:?}");
            let claim = |of: usize, against: usize| weights[of] * (2 * shares[against] + 1);
            let next = (0..weights.len()).min_by(|a, b| claim(*b, *a).cmp(&claim(*a, *b)));
            shares[next.expect("a member")] += 1;
        }
        assert_eq!(apportion(weights.iter().sum(), &weights), weights);
    }
    assert_eq!(apportion(2_000_000_000, &[i32::MAX.into(); 2]), [1_000_000_000; 2]);
    assert!(apportion(2_000_000_000, &[]).is_empty());
}

#[test]
fn replicas_follow_the_weights_and_scaling_deletes_nothing() {
    let mut hub =
        Input::running(9, &divided(json!({"placement": {"weights": {"eu": 2, "ap": 0}}})));
    assert_eq!((hub.settle().as_str(), hub.counts()), ("eu=6 us=3", [1, 9, 9, 9]));
    assert_eq!(hub.update(&json!({"replicas": 3})), "eu=2 us=1");
    assert_eq!(hub.update(&json!({"replicas": 0})), "eu=0 us=0");
    assert_eq!(Input::running(0, &divided(json!({}))).counts(), [1, 0, 0, 0]);
}

#[test]
fn free_capacity_places_new_replicas_and_moves_none() {
    let by_capacity = divided(json!({"placement": {"dynamicWeight": "AvailableReplicas"}}));
    let mut hub = Input::running(0, &by_capacity);
    let mut scale = |replicas: i64, cores: [i64; 3]| {
        for (member, cores) in hub.members.iter_mut().zip(cores) {
            Arc::make_mut(member).free =
                Capacity { cpu_millis: cores * 1000, memory_bytes: 0, pods: 99 };
        }
        let pod = json!({"containers": [{"resources": {"requests": {"cpu": "500m"}}}]});
        hub.update(&json!({"replicas": replicas, "template": {"spec": pod}}));
        hub.ready(&ALL)
    };
    assert_eq!(scale(8, [0, 6, 2]), "ap=0 eu=6 us=2");
    assert_eq!(scale(8, [9, 0, 0]), "ap=0 eu=6 us=2");
    assert_eq!(scale(10, [9, 0, 0]), "ap=2 eu=6 us=2");
    assert_eq!(scale(5, [9, 0, 0]), "ap=1 eu=3 us=1");
}

#[test]
fn replicas_are_added_before_they_are_removed() {
    let only = |name: &str| divided(json!({"placement": {"clusterNames": [name]}}));
    let mut hub = Input::running(4, &only("eu"));
    hub.policy = policy(&only("typo"));
    assert_eq!((hub.settle().as_str(), plan(&hub).warnings[0].0), ("eu=4", "NoMember"));
    hub.policy = policy(&only("us"));
    assert_eq!(hub.settle(), "eu=4 us=4");
    assert_eq!(hub.report("us", &pods(3)), "eu=1 us=4");
    assert_eq!(hub.ready(&["us"]), "eu=delete us=4");
    assert_eq!(hub.ready(&["eu"]), "us=4");
}

#[test]
fn silence_moves_nothing_unless_the_policy_asks() {
    let mut hub = Input::running(9, &divided(json!({})));
    assert_eq!(hub.silence(&["ap"], 9999), "ap=3 eu=3 us=3");
    assert_eq!(hub.counts(), [1, 6, 6, 6]);
    assert_eq!(hub.update(&json!({"replicas": 3})), "ap=1 eu=1 us=1");
    assert_eq!(hub.update(&json!({"replicas": 9})), "ap=1 eu=4 us=4");
    assert_eq!(hub.silence(&ALL, 9999), "ap=1 eu=4 us=4");
}

#[test]
fn failover_adds_first_and_stops_when_most_members_are_silent() {
    let mut hub = Input::running(6, &divided(json!({"failover": {"tolerationSeconds": 60}})));
    assert_eq!(hub.silence(&["ap", "eu"], 9999), "ap=2 eu=2 us=2");
    assert_eq!(hub.silence(&["ap"], 59), "ap=2 eu=2 us=2");
    assert_eq!(plan(&hub).again_at, Some(hub.now + SignedDuration::from_secs(1)));
    assert_eq!(hub.silence(&["ap"], 1), "ap=2 eu=3 us=3");
    assert_eq!(hub.ready(&["eu", "us"]), "ap=0 eu=3 us=3");
    assert_eq!(hub.counts(), [1, 6, 6, 6]);
    assert_eq!(hub.silence(&["ap", "eu"], 9999), "ap=0 eu=3 us=3");
    assert_eq!(hub.silence(&[], 0), "ap=2 eu=3 us=3", "its old report proves nothing");
    assert_eq!(hub.ready(&["ap"]), "ap=2 eu=2 us=2");
}

#[test]
fn a_rollout_ends_only_when_it_has_ended_in_every_member() {
    let mut hub = Input::running(2, &json!({}));
    assert_eq!((hub.settle().as_str(), hub.counts()), ("ap=2 eu=2 us=2", [1, 2, 2, 2]));
    hub.update(&json!({"replicas": 2, "minReadySeconds": 1}));
    assert_eq!(hub.counts(), [1, 2, 0, 2]);
    hub.ready(&["ap", "eu"]);
    let mut unseen = pods(2);
    unseen["observedGeneration"] = 6.into();
    hub.report("us", &unseen);
    assert_eq!(hub.counts(), [1, 2, 1, 2]);
    hub.report("us", &pods(3));
    assert_eq!(hub.counts(), [2, 3, 2, 2]);
    hub.report("eu", &pods(1));
    assert_eq!(hub.counts(), [2, 2, 1, 1], "a surplus hides no lack");
    let stuck = json!([{"type": "Progressing", "status": "False"}]);
    hub.report("us", &json!({"observedGeneration": 7, "conditions": stuck}));
    assert_eq!(hub.status().get("/conditions"), Some(&stuck));
    hub.ready(&ALL);
    assert_eq!(hub.counts(), [2, 2, 2, 2]);
}

#[test]
fn a_job_completes_with_its_last_copy_and_fails_with_its_first() {
    let ended = |how: &str, at: &str| {
        json!({
            "startTime": "1",
            "completionTime": at,
            "conditions": [{"type": how, "status": "True"}],
        })
    };
    for (last, end) in [("Complete", Some("5")), ("Failed", None)] {
        let mut hub = Input::with("Job", &json!({}), &json!({}));
        hub.report("ap", &ended("Complete", "5"));
        hub.report("eu", &ended("Complete", "3"));
        hub.report("us", &json!({"active": 1}));
        assert_eq!(
            hub.status().into_value(),
            json!({"active": 1, "startTime": "1", "conditions": []})
        );
        hub.report("us", &ended(last, "4"));
        assert_eq!(hub.status().text("/conditions/0/type"), Some(last));
        assert_eq!(
            (hub.status().text("/completionTime"), hub.status().int("/active")),
            (end, None)
        );
        hub.members.push(Arc::new(Member { name: "late".into(), ..Member::default() }));
        assert_eq!(hub.update(&json!({})), "ap eu us");
    }
}

#[test]
fn a_malformed_load_balancer_status_is_ignored() {
    let mut hub = Input::with("Service", &json!({}), &json!({}));
    let good = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}});
    hub.report("ap", &json!({"loadBalancer": []}));
    hub.report("eu", &good);
    hub.report("us", &good);
    assert_eq!(hub.status().text("/loadBalancer/ingress/0/ip"), Some("192.0.2.1"));
}

#[test]
fn a_divided_stateful_set_keeps_its_claims_when_scaled() {
    let spec = json!({"persistentVolumeClaimRetentionPolicy": {"whenScaled": "Delete"}});
    let set = template("StatefulSet", &json!({"spec": spec})).expect("a template");
    for (part, expected) in [(Some(0), "Retain"), (None, "Delete")] {
        let copy = set.render(&json!([]), part).expect("a manifest");
        assert_eq!(
            copy.text("/spec/persistentVolumeClaimRetentionPolicy/whenScaled"),
            Some(expected)
        );
    }
}

#[test]
fn an_autoscaler_that_wants_less_than_its_share_holds_up_no_drain() {
    let weights = |us: i64| divided(json!({"placement": {"weights": {"ap": 0, "us": us}}}));
    let mut hub = Input::running(6, &weights(1));
    hub.policy = policy(&weights(0));
    assert_eq!(hub.settle(), "eu=6 us=3");
    assert_eq!(hub.report("eu", &pods(3)), "eu=6 us=3");
    Arc::make_mut(hub.works.get_mut("eu").expect("a Work")).report.replicas = Some(3);
    assert_eq!(hub.settle(), "eu=6 us=0");
}

#[test]
fn a_daemon_set_is_not_rolled_out_while_copies_are_missing() {
    let mut hub = Input::with("DaemonSet", &json!({}), &json!({}));
    let desired = |hub: &Input| hub.status().int("/desiredNumberScheduled");
    hub.report("ap", &json!({"observedGeneration": 7}));
    hub.report("eu", &json!({"observedGeneration": 7, "desiredNumberScheduled": 4}));
    assert_eq!(desired(&hub), Some(5));
    hub.silence(&ALL, 1);
    assert_eq!(desired(&hub), Some(1));
}

#[test]
fn a_recreated_template_replaces_its_copies() {
    let mut hub = Input::with("Job", &json!({}), &json!({}));
    hub.template = template("Job", &json!({"metadata": {"uid": "2"}}));
    assert_eq!(hub.settle(), "ap=delete eu=delete us=delete");
    assert_eq!(hub.ready(&["eu"]), "ap=delete eu us=delete");
}

#[test]
fn a_claim_is_deleted_only_with_its_template_and_never_from_a_former_member() {
    let mut hub = Input::with("PersistentVolumeClaim", &json!({}), &json!({}));
    hub.policy = None;
    assert_eq!(hub.settle(), "ap eu us");
    hub.template = None;
    hub.members.pop();
    assert_eq!(hub.settle(), "ap=delete eu=delete us");
}

#[test]
fn old_dependencies_stay_until_the_rollout_has_ended() {
    let mounting = |name: &str| {
        json!({
            "replicas": 1, "template": {"spec": {"volumes": [{"configMap": {"name": name}}]}},
        })
    };
    let names = |hub: &Input, member: &str| {
        Vec::from_iter(hub.works[member].spec.all_dependencies().map(|it| it.name.clone()))
    };
    let mut hub = Input::with("Deployment", &mounting("v1"), &json!({}));
    hub.ready(&ALL);
    hub.update(&mounting("v2"));
    hub.ready(&["eu"]);
    assert_eq!(names(&hub, "us"), ["v1", "v2"]);
    assert_eq!((names(&hub, "eu"), hub.works["eu"].phase()), (vec!["v2".into()], Phase::Ready));
}

#[test]
fn an_override_reaches_its_members_and_a_broken_one_changes_nothing() {
    let replacing = |path: &str| {
        let patch = json!([{"op": "replace", "path": path, "value": 5}]);
        json!({"overrides": [{"clusterNames": ["eu"], "patch": patch}]})
    };
    let mut hub = Input::running(1, &replacing("/spec/replicas"));
    assert_eq!((hub.settle().as_str(), hub.counts()), ("ap=1 eu=5 us=1", [1, 1, 1, 1]));
    for path in ["/spec/no/such", "/metadata/name", "/metadata/labels"] {
        hub.policy = policy(&replacing(path));
        assert_eq!(hub.settle(), "ap=1 eu=5 us=1");
        assert_eq!(plan(&hub).warnings[0].0, "OverrideFailed");
    }
    let role = template("ClusterRole", &json!({"metadata": {"namespace": null}})).expect("a role");
    assert!(named_policy("a", "p", &replacing("/rules")).patch(&role, &hub.members[1]).is_empty());
}

#[test]
fn the_closest_policy_wins() {
    let web = template("Deployment", &json!({"metadata": {"labels": {"a": "b"}}})).expect("one");
    let mut policies = Vec::new();
    for (namespace, name, selector, winner) in [
        (ADMIN_NAMESPACE, "0", json!({"kind": "Deployment"}), None),
        ("a", "1", json!({"apiVersion": "v1", "name": "web"}), None),
        ("a", "2", json!({}), Some("a/2")),
        ("a", "3", json!({"apiVersion": "apps/v1", "kind": "Deployment"}), Some("a/3")),
        ("a", "4", json!({"labelSelector": {"matchLabels": {"a": "b"}}}), Some("a/4")),
        ("a", "5", json!({"name": "web"}), Some("a/5")),
        ("a", "6", json!({"name": "web"}), Some("a/5")),
    ] {
        policies.push(named_policy(namespace, name, &json!({"resourceSelectors": [selector]})));
        assert_eq!(Policy::choose(&policies, &web).as_ref().map(|it| it.name.as_str()), winner);
    }
}

#[test]
fn the_hubs_credentials_do_not_travel() {
    assert!(template("Secret", &json!({"type": "bootstrap.kubernetes.io/token"})).is_none());
    assert!(template("Secret", &json!({"metadata": {"namespace": "federation-system"}})).is_none());
    let token = json!({"type": "kubernetes.io/service-account-token", "data": {"token": "eA=="}});
    let manifest = template("Secret", &token).expect("a template").manifest.parse();
    assert_eq!(manifest.get("/data"), Some(&json!({})));
}

#[test]
fn the_index_equals_a_scan_of_all_works() {
    let (mut rng, mut index, mut works) =
        (StdRng::seed_from_u64(2), Index::default(), BTreeMap::new());
    let id = |nth: usize| ObjectId::new("secrets", None, ALL[nth]);
    for _ in 0..500 {
        let [owner, member, policy, one, other, keep] = [(); 6].map(|()| rng.random_range(0..3));
        let (dependencies, former_dependencies) = ([id(one)].into(), [id(other)].into());
        let spec = Spec {
            policy: ALL[policy].into(),
            dependencies,
            former_dependencies,
            ..Spec::default()
        };
        let work = (keep > 0).then(|| Arc::new(Work { spec, ..Work::default() }));
        let before = index.dependents(&id(0));
        let changes = index.set(&id(owner), ALL[member], work.as_ref());
        assert_eq!(index.works(&id(owner)).get(ALL[member]), work.as_ref());
        works.insert((owner, ALL[member]), work);
        let scanned = BTreeSet::from_iter(works.iter().filter_map(|((_, member), work)| {
            let spec = &work.as_ref()?.spec;
            spec.all_dependencies()
                .any(|it| *it == id(0))
                .then(|| (member.to_string(), spec.policy.clone()))
        }));
        assert_eq!(index.dependents(&id(0)), Vec::from_iter(scanned));
        let is_announced = changes.required.contains(&id(0)) || changes.released.contains(&id(0));
        assert_eq!(is_announced, before != index.dependents(&id(0)));
    }
}

#[test]
fn the_last_copies_stay_until_the_template_asks_for_their_withdrawal() {
    let typo = json!({"placement": {"clusterNames": ["EU"]}});
    for mistake in [None, policy(&typo), policy(&divided(typo))] {
        let mut hub = Input::running(2, &json!({}));
        hub.report("us", &pods(0));
        hub.policy = mistake;
        assert_eq!(hub.settle(), "ap=2 eu=2 us=2");
        assert_eq!((hub.kept(), hub.counts()[3]), (vec![Kept::Unplaced; 3], 1));
        assert!(plan(&hub).warnings.iter().any(|(_, why)| why.contains(WITHDRAW)));
        hub.place(&ALL);
        assert_eq!((hub.kept(), hub.works["eu"].spec.revision), (vec![], 1));

        let asks = json!({"metadata": {"annotations": {WITHDRAW: "true"}}});
        let asks = template("Deployment", &asks).expect("a template");
        hub.policy = Policy::choose(hub.policy.as_slice(), &asks);
        hub.template = Some(asks);
        assert_eq!(hub.settle(), "ap=delete eu=delete us=delete");
    }
}

#[test]
fn a_copy_waits_for_a_ready_successor_and_only_a_deletion_takes_its_data() {
    let mut hub = Input::running(1, &json!({"placement": {"clusterNames": ["eu"]}}));
    hub.place(&["us"]);
    assert_eq!(
        (hub.report("us", &pods(0)).as_str(), hub.kept()),
        ("eu=1 us=1", vec![Kept::Moving])
    );
    assert_eq!(hub.ready(&["us"]), "eu=delete us=1");
    assert!(hub.works["eu"].spec.keep_data);
    hub.template = None;
    hub.settle();
    assert!(hub.works.values().all(|it| it.spec.delete && !it.spec.keep_data));
}

#[test]
fn neither_placement_nor_an_orphaning_deletion_deletes_a_copy_that_is_data() {
    for (kind, withdrawn, orphaned) in [
        ("PersistentVolumeClaim", "ap eu us", ""),
        ("databases.example.com", "ap eu us", ""),
        (
            "serviceexports.multicluster.x-k8s.io",
            "ap eu us=delete",
            "ap=delete eu=delete us=delete",
        ),
    ] {
        let mut hub = Input::with(kind, &json!({}), &json!({}));
        hub.ready(&ALL);
        assert_eq!(hub.place(&["ap", "eu"]), withdrawn);
        (hub.template, hub.orphaned) = (None, Some("1".into()));
        assert_eq!(hub.settle(), orphaned);
    }
}

#[test]
fn a_stateful_set_loses_no_claim_to_a_move_or_an_override() {
    let retention = json!({"whenDeleted": "Delete", "whenScaled": "Delete"});
    let spec = json!({"replicas": 3, "volumeClaimTemplates": [{}], "persistentVolumeClaimRetentionPolicy": retention});
    let mut hub = Input::with("StatefulSet", &spec, &divided(json!({})));
    hub.ready(&ALL);
    hub.policy = policy(&divided(json!({"placement": {"clusterNames": ["eu"]}})));
    assert_eq!((hub.ready(&ALL).as_str(), hub.kept()), ("ap=0 eu=3 us=0", vec![Kept::Data; 2]));
    let fewer = json!([{"op": "replace", "path": "/spec/replicas", "value": 1}]);
    let copy = hub.template.expect("a template").render(&fewer, None).expect("a manifest");
    assert_eq!(copy.text(crate::work::data::WHEN_SCALED), Some("Retain"));
}

#[test]
fn pod_security_reaches_every_work_even_without_a_new_manifest() {
    let broken = json!({"overrides": [{"patch": [{"op": "remove", "path": "/no/such"}]}]});
    for next in [policy(&json!({})), policy(&broken), None] {
        let mut hub = Input::running(1, &json!({}));
        (hub.policy, hub.pod_security) = (next, [("enforce".into(), "baseline".into())].into());
        hub.settle();
        assert!(hub.works.values().all(|it| it.spec.pod_security == hub.pod_security));
    }
}

#[test]
fn a_preview_follows_a_change_to_its_end_with_the_dependencies() {
    let pod = json!({"spec": {"volumes": [{"configMap": {"name": "web"}}]}});
    let hub = Input::with("Deployment", &json!({"replicas": 2, "template": pod}), &json!({}));
    let templates = template("ConfigMap", &json!({})).into_iter().chain(hub.template).collect();
    let mut snapshot = Snapshot { templates, members: hub.members, ..Snapshot::default() };
    let mut preview = |kind: &str, member: &str| {
        let spec =
            json!({"resourceSelectors": [{"kind": kind}], "placement": {"clusterNames": [member]}});
        snapshot
            .policies
            .insert(api::Key::namespaced("a", "p"), named_policy("a", "p", &divided(spec)));
        Vec::from_iter(snapshot.preview().rows.iter().map(|row| row[1..].join(" ")))
    };
    preview("Deployment", "eu");
    assert!(preview("Deployment", "eu").is_empty());
    assert_eq!(
        preview("Deployment", "us"),
        [
            "configmap/web eu withdraw",
            "configmap/web us add",
            "deployment/web eu withdraw",
            "deployment/web us add, replicas 0 -> 2"
        ]
    );
    assert_eq!(preview("deployment", "us"), ["deployment/web us keep: Unplaced"]);
    assert_eq!(preview("Deployment", "us"), ["deployment/web us place again"]);
}

#[test]
fn a_workload_that_no_policy_selects_says_so_once_its_policy_is_overdue() {
    let elsewhere = |kind: &str, metadata: Value| {
        let template = template(kind, &json!({"metadata": metadata}));
        Input { template, ..Input::default() }
    };
    let mut hub = elsewhere("Deployment", json!({}));
    assert!(plan(&hub).warnings.is_empty() && plan(&hub).status.is_none());
    hub.now = plan(&hub).again_at.expect("the end of the wait");
    hub.settle();
    assert_eq!(
        (plan(&hub).warnings[0].0, hub.failure().unwrap().0.as_str()),
        ("NoPolicy", "NoPolicy")
    );
    hub.members.push(Arc::new(Member { name: "eu".into(), ..Member::default() }));
    assert_eq!((hub.place(&["eu"]).as_str(), hub.failure()), ("eu", None));

    for (kind, metadata, is_warned) in [
        ("Service", json!({}), true),
        ("databases.example.com", json!({"namespace": null}), true),
        ("ConfigMap", json!({}), false),
        ("Service", json!({"namespace": ADMIN_NAMESPACE}), false),
        ("Deployment", json!({"annotations": {WITHDRAW: "true"}}), false),
    ] {
        assert_eq!(elsewhere(kind, metadata).unplaced().is_some(), is_warned, "{kind}");
    }
}

#[test]
fn a_stuck_copy_shows_its_cause_in_the_template_while_that_lasts() {
    let mut hub = Input::running(1, &json!({}));
    let stick = |hub: &mut Input, member: &str| {
        hub.report(member, &pods(0));
        Arc::make_mut(hub.works.get_mut(member).unwrap()).report.message = "no image".into();
        hub.settle();
    };
    let stuck = |message: &str| Some(("Stuck".to_owned(), message.to_owned()));
    stick(&mut hub, "eu");
    assert_eq!(hub.failure(), stuck("eu: no image"));
    hub.now += SignedDuration::from_hours(1);
    assert!(plan(&hub).status.is_none(), "time alone changes nothing");
    stick(&mut hub, "us");
    assert_eq!(hub.failure(), stuck("eu: no image (and 1 more)"));
    hub.silence(&["eu"], 1);
    assert_eq!(hub.failure(), stuck("us: no image"));
    hub.update(&json!({"replicas": 2}));
    assert_eq!(hub.failure(), None, "the cause was that of the previous manifest");

    hub.ready(&ALL);
    Arc::make_mut(hub.works.get_mut("us").unwrap()).report.omitted = vec!["spec.new".into()];
    hub.settle();
    assert_eq!((plan(&hub).warnings[0].0, hub.failure()), ("FieldOmitted", None));
}

#[test]
fn a_review_counts_what_a_policy_selects_and_names_its_mistake() {
    let hub = Input::running(1, &json!({}));
    let templates = Vec::from_iter(hub.template);
    let mut snapshot = Snapshot { templates, members: hub.members, ..Snapshot::default() };
    let kinds = Vec::from_iter(Resource::built_in());
    let mut review = |namespace: &str, name: &str, spec: Value| {
        let key = api::Key::namespaced(namespace, name);
        snapshot.policies.insert(key.clone(), named_policy(namespace, name, &spec));
        snapshot.review(namespace, &kinds).remove(&key.to_string()).expect("a review")
    };
    let selecting = |selector: Value| json!({"resourceSelectors": [selector]});
    let placing = |placement: Value| json!({"placement": placement});
    let hint = "; did you mean {apiVersion: apps/v1, kind: Deployment}?";
    for (spec, reason, end) in [
        (selecting(json!({"kind": "deployment"})), "UnknownKind", hint),
        (selecting(json!({"kind": "Deployment."})), "UnknownKind", hint),
        (selecting(json!({"kind": "deployments"})), "UnknownKind", hint),
        (selecting(json!({"apiVersion": "v1", "kind": "Deployment"})), "UnknownKind", hint),
        (selecting(json!({"apiVersion": "app/v1"})), "UnknownKind", "group \"app\""),
        (selecting(json!({"kind": "Node"})), "UnknownKind", "\"Node\""),
        (selecting(json!({"name": "wbe"})), NO_OBJECT, "no object"),
        (placing(json!({"weights": {"EU": 2}})), "UnknownMember", "\"EU\""),
        (placing(json!({"clusterSelector": {"matchLabels": {"a": "b"}}})), "NoMember", "labels"),
        (placing(json!({"clusterNames": ["eu"], "weights": {"eu": 0}})), "NoMember", "weight 0"),
    ] {
        let findings = review("a", "p", spec).findings;
        assert!(
            matches!(&findings[..], [(it, why)] if *it == reason && why.ends_with(end)),
            "{findings:?}"
        );
    }
    assert_eq!(review(ADMIN_NAMESPACE, "p", json!({})).findings[0].0, "SelectorTooBroad");
    let good = review("a", "p", placing(json!({"clusterNames": ["eu", "us"]})));
    assert_eq!((good.objects, good.members, good.findings.len()), (1, 2, 0));
    assert_eq!(review("a", "q", json!({})).findings[0].0, "Shadowed");

    let mut stored = object(json!({"metadata": {"generation": 4}}));
    stored.set("/status", good.status(&stored, Timestamp::UNIX_EPOCH));
    assert_eq!(stored.condition(RESOLVED).unwrap()["observedGeneration"], 4);
    assert_eq!(good.status(&stored, Timestamp::MAX), None);
}
