//! The steps for the Secrets, settings, images and cluster-scoped objects that workloads depend on.

use object_model::hosts::{REFUSED_HOSTS, SHARE};
use object_model::image_name::pushed::REGISTRY;
use object_model::image_name::resolution::{ANNOTATION, REWRITTEN_ANNOTATION};
use object_model::{Key, LabelSelector, Object};
use serde_json::{Value, json};

use crate::Discovery;
use crate::rewind::hosts::Refusal;
use crate::rewind::images::{self, Image, Images, Lists};
use crate::rewind::past::{Contents, Data, Versions};
use crate::rewind::retained::Retained;
use crate::rewind::step::RESTARTED;
use crate::rewind::tests::{owned_by, shop, summary, versions};
use crate::rewind::{Scope, callees, caveats, digests, scope, steps};

const BINDING: &str = "rbac.authorization.k8s.io/ClusterRoleBinding";
const ROLE: &str = "rbac.authorization.k8s.io/ClusterRole";
const WEBHOOK: &str = "admissionregistration.k8s.io/ValidatingWebhookConfiguration";
const DEFINITION: &str = "apiextensions.k8s.io/CustomResourceDefinition";

fn deleted(kind: &str, name: &str, past: Value) -> Versions {
    versions(kind, name, past, Value::Null)
}

fn unchanged(kind: &str, name: &str, object: Value) -> Versions {
    versions(kind, name, object.clone(), object)
}

fn settings(past: &str, live: &str) -> Versions {
    let [past, live] = [past, live].map(|mode| json!({"data": {"mode": mode, "other": "same"}}));
    versions("ConfigMap", "settings", past, live)
}

fn named(resource: &str, name: &str) -> Scope {
    Scope::Object { resource: resource.into(), name: name.into() }
}

/// The [`summary`] of the steps within a scope.
fn select(contents: &mut Contents, scope: Scope) -> String {
    let resources = contents.objects.iter().map(|versions| versions.resource.clone()).collect();
    contents.scope = scope;
    match scope::mark(contents, &Discovery { resources }) {
        Ok(()) => summary(contents),
        Err(error) => error.to_string(),
    }
}

/// An unchanged DaemonSet whose pod `old` was replaced by `new`. Each has its name as its digest.
fn web(mut container: Value) -> Contents {
    container["name"] = "app".into();
    let pod = |name: &str| {
        let mut pod = owned_by("DaemonSet", "web", true);
        pod["spec"] = json!({"containers": [container]});
        pod["status"]["containerStatuses"] = json!([{
            "name": "app", "containerID": name, "imageID": format!("image@{name}"),
            "state": {"running": {"startedAt": "2026-01-01T00:00:00Z"}},
        }]);
        pod
    };
    let template = json!({"metadata": {}, "spec": {"containers": [container]}});
    shop([
        unchanged("apps/DaemonSet", "web", json!({"spec": {"template": template}})),
        deleted("Pod", "old", pod("old")),
        versions("Pod", "new", Value::Null, pod("new")),
    ])
}

fn edit(versions: &mut Versions, pointer: &str, value: &Value) {
    for object in versions.past.iter_mut().chain(&mut versions.live) {
        object.set(pointer, value.clone());
    }
}

#[test]
fn a_lost_password_returns_before_its_owner_and_a_rotated_one_stays() {
    let secret = |uid: &str, password: &str| {
        let mut secret = owned_by("Database", "db", true);
        secret["metadata"]["uid"] = uid.into();
        secret["data"]["password"] = password.into();
        secret
    };
    for (live, expected, if_named) in [
        (Value::Null, "Create key, Create db", "Create key"),
        (secret("2", "old"), "Create db", ""),
        (secret("2", "new"), "Update key, Create db", "Update key"),
        (secret("1", "new"), "Leave key, Create db", "Update key"),
    ] {
        let owner = deleted("example.com/Database", "db", json!({}));
        let mut contents = shop([owner, versions("Secret", "key", secret("1", "old"), live)]);
        assert_eq!(summary(&contents), expected);
        assert_eq!(select(&mut contents, named("secret", "key")), if_named);
    }
}

#[test]
fn cluster_scoped_objects_return_only_if_no_other_namespace_notices() {
    let binding = |role: &str, namespaces: &[&str]| {
        let subject = |namespace: &&str| {
            json!({
                "kind": "ServiceAccount", "name": "app", "namespace": namespace,
            })
        };
        let subjects = Vec::from_iter(namespaces.iter().map(subject));
        json!({"roleRef": {"kind": "ClusterRole", "name": role}, "subjects": subjects})
    };
    let mut contents = shop([
        unchanged("ServiceAccount", "app", json!({})),
        deleted(BINDING, "ours", binding("private", &["shop"])),
        deleted(BINDING, "mixed", binding("common", &["shop", "blog"])),
        deleted(BINDING, "theirs", binding("foreign", &["blog"])),
        unchanged(BINDING, "dangling", binding("common", &["blog"])),
        deleted(ROLE, "private", json!({})),
        deleted(ROLE, "common", json!({})),
        deleted(ROLE, "foreign", json!({})),
    ]);
    let expected = "Create private, Leave common, Create ours, Leave mixed";
    assert_eq!(select(&mut contents, Scope::Namespace), expected);
    assert!(select(&mut contents, named("clusterrolebinding", "mixed")).ends_with("Create mixed"));
}

#[test]
fn a_webhook_is_removed_before_its_server_and_returns_only_by_name() {
    let service = json!({"service": {"name": "server", "namespace": "shop"}});
    let webhook = json!({"webhooks": [{"clientConfig": service}]});
    let mut contents =
        shop([deleted("Service", "server", json!({})), deleted(WEBHOOK, "check", webhook)]);
    assert_eq!(select(&mut contents, Scope::Namespace), "Create server, Leave check");

    for versions in &mut contents.objects {
        versions.live = versions.past.take();
    }
    assert_eq!(select(&mut contents, Scope::Namespace), "Delete check, Delete server");
}

#[test]
fn a_release_returns_with_its_definition_and_the_resources_that_went_with_that() {
    let marks =
        json!({"meta.helm.sh/release-name": "db", "meta.helm.sh/release-namespace": "shop"});
    let mut contents = shop([
        deleted("example.com/Database", "orders", json!({})),
        deleted(DEFINITION, "databases.example.com", json!({"metadata": {"annotations": marks}})),
        deleted(
            "Secret",
            "record",
            json!({"metadata": {"labels": {"owner": "helm", "name": "db"}}}),
        ),
        settings("good", "bad"),
    ]);
    contents.deleted_resources.push(contents.objects[0].resource.clone());
    let expected = "Create databases.example.com, Create record, Create orders";
    assert_eq!(select(&mut contents, Scope::Release("db".into())), expected);

    contents.denied.insert(contents.objects[1].name());
    assert_eq!(summary(&contents), "Leave databases.example.com, Create record, Leave orders");
    assert!(select(&mut contents, Scope::Release("typo".into())).starts_with("found no trace"));
}

#[test]
fn a_selection_restores_deleted_dependencies_and_lists_changed_ones() {
    let sources = json!([{"configMapRef": {"name": "settings"}}, {"secretRef": {"name": "key"}}]);
    let mut contents = web(json!({"envFrom": sources}));
    edit(&mut contents.objects[0], "/metadata/labels/app", &json!("web"));
    contents.objects.push(settings("good", "bad"));
    contents.objects.push(deleted("Secret", "key", json!({})));
    contents.objects.push(deleted("Secret", "unused", json!({})));

    let selector = Scope::Selector(LabelSelector::parse("app=web").expect("a selector"));
    assert_eq!(select(&mut contents, selector), "Create key, Leave settings");
    assert_eq!(
        select(&mut contents, named("configmap", "settings")),
        "Update settings, Restart web"
    );
    assert!(select(&mut contents, named("pod", "old")).contains("DaemonSet web would undo it"));
}

#[test]
fn only_pods_that_have_read_a_later_value_are_restarted_and_only_once() {
    let reading = |key: &str, live: &str| {
        let source = json!({"configMapKeyRef": {"name": "settings", "key": key}});
        let mut contents = web(json!({"env": [{"valueFrom": source}]}));
        contents.objects.push(settings("good", live));
        contents
    };
    assert_eq!(summary(&reading("other", "bad")), "Update settings");

    let mut older_pod = reading("mode", "bad");
    older_pod.objects[2].past = older_pod.objects[2].live.clone();
    assert_eq!(summary(&older_pod), "Update settings");

    let mut manual = reading("mode", "bad");
    edit(&mut manual.objects[0], "/spec/updateStrategy/type", &json!("OnDelete"));
    assert_eq!(summary(&manual), "Update settings, Leave new");

    let mut changed_back = reading("mode", "good");
    let key = ("configmap/settings".to_owned(), "2026-01-01T00:00:01Z".parse().expect("a time"));
    changed_back.settings_at_start.insert(key, settings("", "bad").live);
    assert_eq!(summary(&changed_back), "Restart web");

    let desired = steps(&changed_back)[0].desired(changed_back.objects[0].live.as_ref());
    let restarted: Object = desired.expect("a restart writes the workload");
    changed_back.objects[0].live.as_mut().expect("it exists").copy(&restarted, RESTARTED);
    assert_eq!(summary(&changed_back), "");
}

#[test]
fn a_pushed_tag_goes_back_if_its_earlier_image_exists() {
    let image = |tag: Option<&str>, digest: &str| Image {
        repository: "site".into(),
        tag: tag.map(str::to_owned),
        digest: digest.into(),
    };
    let moved = || image(Some("dev"), "new");
    for (live, expected) in [
        (vec![moved(), image(None, "old")], "Update site:dev, Restart web"),
        (vec![image(Some("dev"), "old")], "Restart web"),
        (vec![moved()], "Leave site:dev"),
        (Vec::new(), "Create site:dev"),
    ] {
        let earlier = vec![image(Some("dev"), "old")];
        let lists = Lists { earlier, live, ..Lists::default() };
        for is_rewritten in [false, true] {
            let mut contents = web(json!({"image": "site:dev"}));
            for pod in &mut contents.objects[1..] {
                let full = format!("{REGISTRY}/shop/site:dev@{}", pod.name);
                let mut annotations = json!({ANNOTATION: format!("app={full}")});
                if is_rewritten {
                    edit(pod, "/spec/containers/0/image", &json!(full));
                    annotations = json!({REWRITTEN_ANNOTATION: full});
                }
                edit(pod, "/metadata/annotations", &annotations);
            }
            images::compare(&lists, &mut contents);
            assert_eq!(summary(&contents), expected);
        }
    }
}

#[test]
fn the_moved_tag_of_another_registry_gets_a_remedy_that_the_next_rewind_keeps() {
    let mut contents = web(json!({"image": "nginx:1"}));
    assert_eq!(summary(&contents), "Leave nginx:1");
    let remedy = steps(&contents)[0].remedy.clone().expect("a remedy");
    assert!(remedy.contains("set image daemonset.apps/web app=nginx:1@old -n shop"), "{remedy}");

    let live = contents.objects[0].live.as_mut().expect("it exists");
    live.set("/spec/template/spec/containers/0/image", "nginx:1@old");
    digests::keep_pins(&mut contents);
    assert_eq!(summary(&contents), "");
}

#[test]
fn pods_with_the_token_of_a_deleted_account_are_restarted() {
    let mut contents = web(json!({}));
    contents.objects.push(deleted("ServiceAccount", "app", json!({})));
    edit(&mut contents.objects[2], "/spec/serviceAccountName", &json!("app"));
    assert_eq!(summary(&contents), "Create app");

    let volumes = json!([{"projected": {"sources": [{"serviceAccountToken": {}}]}}]);
    edit(&mut contents.objects[2], "/spec/volumes", &volumes);
    assert_eq!(summary(&contents), "Create app, Restart web");
}

#[test]
fn a_later_namespace_gets_passwords_rights_images_and_volumes_only_if_the_team_is_the_same() {
    let subjects = json!([{"kind": "ServiceAccount", "name": "app", "namespace": "shop"}]);
    let image =
        Versions { data: Some(Data::Images(Images::Gone)), ..deleted("Image", "x", json!({})) };
    let claim = |live: Value| {
        let claim = versions("PersistentVolumeClaim", "x", json!({}), live);
        let volumes = json!([{"volume": "v", "claimRef": {"uid": "x"}}]);
        Versions { data: Retained::find(&claim, &volumes).map(Data::Retained), ..claim }
    };
    let waiting = json!({"metadata": {"uid": "new"}, "spec": {"volumeName": "v"}});

    for (object, expected) in [
        (deleted("Secret", "x", json!({})), "Create x"),
        (deleted("Secret", "x", owned_by("Database", "db", true)), "Leave x"),
        (deleted(BINDING, "x", json!({"subjects": subjects})), "Leave x"),
        (image, "Leave x"),
        (claim(Value::Null), "Create x"),
        (claim(waiting), "Leave x"),
    ] {
        let mut contents = shop([object]);
        assert_eq!(summary(&contents), "Create x");
        contents.may_be_other_team = true;
        assert_eq!(summary(&contents), expected);
    }
}

fn notes(contents: &Contents) -> String {
    caveats(contents, &steps(contents))
}

/// The namespace `infra` owns `taken`, which is the host or a wildcard above it.
fn refuse(contents: &mut Contents, host: &str, taken: &str) {
    let owner = (host == taken).then(|| "infra".to_owned());
    let refusal = Refusal { message: String::new(), owner, inviters: Vec::new() };
    contents.host_owners.refusals.insert(host.into(), refusal);
}

#[test]
fn a_refused_name_or_wildcard_is_listed_until_it_is_served() {
    for (host, taken) in [("x.test", "x.test"), ("*.x.test", "*.x.test"), ("a.x.test", "*.x.test")]
    {
        let ingress = json!({"spec": {"rules": [{"host": host}]}});
        let mut contents = shop([deleted("networking.k8s.io/Ingress", "web", ingress)]);
        assert_eq!(summary(&contents), "Create web");

        refuse(&mut contents, host, taken);
        assert_eq!(summary(&contents), format!("Create web, Leave {host}"));

        contents.objects[0].live = contents.objects[0].past.clone();
        assert_eq!(summary(&contents), "");

        let live = contents.objects[0].live.as_mut().expect("it exists");
        live.set_annotation(REFUSED_HOSTS, &format!("the host {host} is taken"));
        live.set_annotation("orchestrator.local/acme-status", "{}");
        assert_eq!(summary(&contents), format!("Leave {host}"));
    }
}

#[test]
fn a_host_of_the_gateways_namespace_is_listed_unless_the_gateway_invites_the_route() {
    const LISTED: &str = "Create web, Leave a.x.test";
    for (listener, expected) in [("a.x.test", "Create web"), ("*.x.test", LISTED)] {
        let parent = json!({"name": "edge", "namespace": "infra"});
        let route = json!({"spec": {"parentRefs": [parent], "hostnames": ["a.x.test"]}});
        let gateway = json!({"metadata": parent, "spec": {"listeners": [{"hostname": listener}]}});
        let mut contents = shop([deleted("gateway.networking.k8s.io/HTTPRoute", "web", route)]);
        contents.host_owners.claimants.extend(Object::from_value(gateway));
        refuse(&mut contents, "a.x.test", "a.x.test");
        assert_eq!(summary(&contents), expected);

        contents.host_owners.claimants[0].set_annotation(SHARE, "");
        assert_eq!(summary(&contents), LISTED);

        contents.host_owners.unlisted.insert("infra".into());
        assert_eq!(summary(&contents), "Create web");
        assert!(notes(&contents).contains("still admits a.x.test"));

        refuse(&mut contents, "a.x.test", "*.x.test");
        assert_eq!(summary(&contents), LISTED);

        let refusal = contents.host_owners.refusals.get_mut("a.x.test").expect("it is refused");
        refusal.inviters.push("infra".into());
        assert_eq!(summary(&contents), "Create web");
    }
}

#[test]
fn a_binding_reaches_an_account_by_its_user_name_and_its_groups() {
    const LOCAL: &str = "rbac.authorization.k8s.io/RoleBinding";
    for (binding, kind, name, expected) in [
        (BINDING, "User", "system:serviceaccount:shop:app", "Create x"),
        (BINDING, "User", "app", ""),
        (BINDING, "Group", "system:serviceaccounts:blog", ""),
        (BINDING, "Group", "system:serviceaccounts", "Leave x"),
        (BINDING, "Group", "system:authenticated", "Leave x"),
        (LOCAL, "Group", "system:serviceaccounts:shop", "Create x"),
        (LOCAL, "Group", "system:authenticated", ""),
    ] {
        let binding = deleted(binding, "x", json!({"subjects": [{"kind": kind, "name": name}]}));
        let mut contents = shop([unchanged("ServiceAccount", "app", json!({})), binding]);
        assert_eq!(select(&mut contents, named("serviceaccount", "app")), expected, "{name}");
    }
}

#[test]
fn the_check_that_is_left_to_an_administrator_writes_nothing() {
    let mut contents = shop([settings("old", "new")]);
    contents.unread.forbidden_outside.push("clusterroles".into());
    assert!(contents.omissions().expect("a kind is left out").ends_with(" --dry-run`."));
}

#[test]
fn a_called_service_of_another_namespace_is_listed_if_callers_notice_its_change() {
    let mut contents = web(json!({"args": ["postgres://db.data.svc/orders", "http://cache"]}));
    assert_eq!(Vec::from_iter(callees::keys(&contents)), [Key::namespaced("data", "db")]);

    let service = |ports: Value| json!({"spec": {"ports": ports}});
    for (live, expected) in [
        (service(json!([{"port": 1}, {"port": 2}])), ""),
        (service(json!([{"port": 2}])), "Leave db"),
        (Value::Null, "Leave db"),
    ] {
        let db = versions("Service", "db", service(json!([{"port": 1}])), live);
        contents.callees = vec![Versions { namespace: "data".into(), ..db }];
        assert_eq!(summary(&contents), expected);
    }
    let remedy = steps(&contents)[0].remedy.clone().expect("a remedy");
    assert!(remedy.contains("rewind service/db -n data"), "{remedy}");
}

#[test]
fn a_later_pod_that_may_read_a_rewound_setting_through_the_api_is_listed() {
    for (account, readable, expected) in [
        ("app", "settings", "Update settings, Leave web"),
        ("app", "other", "Update settings"),
        ("default", "settings", "Update settings"),
    ] {
        let rule = json!({"apiGroups": [""], "resources": ["configmaps"], "verbs": ["get"],
            "resourceNames": [readable]});
        let binding = json!({"roleRef": {"kind": "ClusterRole", "name": "reader"},
            "subjects": [{"kind": "ServiceAccount", "name": "app", "namespace": "shop"}]});
        let mut contents = web(json!({}));
        contents.objects.extend([
            settings("good", "bad"),
            unchanged(ROLE, "reader", json!({"rules": [rule]})),
            unchanged(BINDING, "reader", binding),
        ]);
        let volumes = json!([{"projected": {"sources": [{"serviceAccountToken": {}}]}}]);
        edit(&mut contents.objects[2], "/spec/volumes", &volumes);
        edit(&mut contents.objects[2], "/spec/serviceAccountName", &json!(account));
        assert_eq!(summary(&contents), expected);

        contents.unread.forbidden.push("roles".into());
        assert_eq!(notes(&contents).contains("pod/new"), account != "default");

        contents.objects[3] = settings("good", "good");
        record_mode(&mut contents, 1, "bad");
        assert_eq!(summary(&contents) == "Leave web", expected.ends_with("Leave web"));

        contents.objects[3] = settings("good", "bad");
        contents.objects[2].past = contents.objects[2].live.clone();
        assert_eq!(summary(&contents), "Update settings");
    }
}

#[test]
fn a_tag_that_no_pod_ran_is_listed_if_a_restored_workload_pulls_it_anew() {
    for (image, policy, expected) in [
        ("report:latest", "Always", "Create nightly, Leave report:latest"),
        ("report:1", "IfNotPresent", "Create nightly"),
        ("site:dev", "Always", "Create nightly"),
    ] {
        let pod = json!({"spec": {"containers": [{"image": image, "imagePullPolicy": policy}]}});
        let cron_job = json!({"spec": {"jobTemplate": {"spec": {"template": pod}}}});
        let mut contents = shop([deleted("batch/CronJob", "nightly", cron_job)]);
        contents.tags.insert("site:dev".into(), "pushed".into());
        assert_eq!(summary(&contents), expected);

        contents.objects[0].live = contents.objects[0].past.clone();
        assert_eq!(summary(&contents), "");
    }
}

/// Records the value of [`settings`] so many seconds after the start of the pods of [`web`].
fn record_mode(contents: &mut Contents, second: u8, mode: &str) {
    let time = format!("2026-01-01T00:00:0{second}Z").parse().expect("a time");
    contents.settings_at_start.insert(("configmap/settings".into(), time), settings("", mode).live);
}

#[test]
fn a_start_within_the_second_of_a_change_gets_a_note_and_no_restart() {
    let mut contents = web(json!({"envFrom": [{"configMapRef": {"name": "settings"}}]}));
    contents.objects.push(settings("good", "good"));
    record_mode(&mut contents, 1, "good");
    assert!(!notes(&contents).contains("pod/new"));

    record_mode(&mut contents, 0, "bad");
    assert_eq!(summary(&contents), "");
    assert!(notes(&contents).contains("pod/new"));
}

#[test]
fn the_tag_of_an_idle_workload_is_listed_if_it_has_moved_and_else_noted() {
    let nodes = |digest: Option<&str>| {
        let names = digest.map(|digest| json!([format!("r.io/a@{digest}"), "r.io/a:1"]));
        Vec::from_iter(Object::from_value(json!({"status": {"images": [{"names": names}]}})))
    };
    for (past, live, expected) in
        [(Some("old"), "new", "Leave r.io/a:1"), (Some("old"), "old", ""), (None, "new", "")]
    {
        let pod = json!({"spec": {"containers": [{"name": "app", "image": "r.io/a:1"}]}});
        let idle = json!({"spec": {"replicas": 0, "template": pod}});
        let mut contents = shop([unchanged("apps/Deployment", "web", idle)]);
        contents.nodes.past = nodes(past);
        contents.nodes.live = nodes(Some(live));
        assert_eq!(summary(&contents), expected);
        assert_eq!(notes(&contents).contains("image/r.io/a:1"), expected.is_empty());

        let live = contents.objects[0].live.as_mut().expect("it exists");
        live.set("/spec/template/spec/containers/0/image", "r.io/a:1@old");
        digests::keep_pins(&mut contents);
        assert_eq!(summary(&contents), "");
        assert_eq!(notes(&contents).contains("r.io/a:1"), past.is_none());
    }
}

#[test]
fn a_pod_that_has_completed_shows_that_a_tag_has_moved() {
    let mut contents = web(json!({"image": "nginx:1"}));
    edit(&mut contents.objects[2], "/status/phase", &json!("Succeeded"));
    assert_eq!(summary(&contents), "Leave nginx:1");
}

#[test]
fn a_node_selector_that_no_longer_matches_is_listed() {
    let labels = json!({"disk": "ssd"});
    let mut contents = web(json!({}));
    edit(&mut contents.objects[0], "/spec/template/spec/nodeSelector", &labels);
    let node = Object::from_value(json!({"metadata": {"name": "n1", "labels": labels}}));
    contents.nodes.past.extend(node.clone());
    assert_eq!(summary(&contents), "Leave n1");

    contents.nodes.live.extend(node);
    assert_eq!(summary(&contents), "");
}

#[test]
fn a_secret_that_a_workload_reads_can_name_a_service() {
    let mut contents = web(json!({"envFrom": [{"secretRef": {"name": "key"}}]}));
    // The value is `db.data`.
    contents.objects.push(unchanged("Secret", "key", json!({"data": {"host": "ZGIuZGF0YQ=="}})));
    contents.objects.push(unchanged("ConfigMap", "unused", json!({"data": {"host": "a.b.svc"}})));
    let services = callees::mentions(&contents).into_iter().map(|name| name.service);
    assert_eq!(Vec::from_iter(services), [Key::namespaced("data", "db")]);
}

#[test]
fn objects_of_another_namespace_are_listed_only_if_their_change_concerns_this_one() {
    const GRANT: &str = "gateway.networking.k8s.io/ReferenceGrant";
    const POLICY: &str = "networking.k8s.io/NetworkPolicy";
    let in_data = |versions: Versions| Versions { namespace: "data".into(), ..versions };
    let grant = |namespace: &str| json!({"spec": {"from": [{"namespace": namespace}]}});
    let certificate = |crt: &str| json!({"type": "kubernetes.io/tls", "data": {"tls.crt": crt}});
    let set = |replicas: u8| {
        let template = json!({"metadata": {"labels": {"app": "db"}}});
        json!({"spec": {"replicas": replicas, "template": template}})
    };
    let policy = |app: &str| {
        json!({
            "spec": {"podSelector": {"matchLabels": {"app": app}}, "policyTypes": ["Ingress"]},
        })
    };

    let user = json!({"spec": {"secretRef": {"name": "x", "namespace": "data"}}});
    let mut contents = shop([unchanged("example.com/Site", "site", user)]);
    let service = unchanged("Service", "db", json!({"spec": {"selector": {"app": "db"}}}));
    contents.callees.push(in_data(service));
    for (neighbour, expected) in [
        (deleted("Secret", "x", certificate("1")), "Leave x"),
        (deleted("Secret", "other", certificate("1")), ""),
        (versions("Secret", "x", certificate("1"), certificate("2")), ""),
        (versions(GRANT, "x", grant("shop"), grant("blog")), "Leave x"),
        (deleted(GRANT, "x", grant("blog")), ""),
        (versions("apps/StatefulSet", "x", set(1), set(0)), "Leave x"),
        (versions("apps/StatefulSet", "x", set(1), set(2)), ""),
        (versions(POLICY, "x", Value::Null, policy("db")), "Leave x"),
        (versions(POLICY, "x", Value::Null, policy("cache")), ""),
    ] {
        contents.neighbours = vec![in_data(neighbour)];
        assert_eq!(summary(&contents), expected);
    }
}
