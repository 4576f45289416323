//! Masters, a joined node and a hub go on with what commit 078c86d6 stored.
//!
//! `e2e/upgrade/078c86d6.tar.gz` is never renewed. That commit's binary made it on the machines of
//! [`Site::unpack`]:
//!
//! 1. `m1` ran `up --secrets-encryption`; `m2` joined it as a master, and `n1` as a node.
//! 2. kubectl made the Secret `key`, the ConfigMap `settings` (red, then patched to blue), and on
//!    `n1` the pod `gone` and the Deployment `web`, which has a Service and reads the Secret.
//! 3. `hub` ran `federation up`, and the cluster joined it as `eu`. In the hub's namespace `shop`,
//!    the policy `all` sent the ConfigMap `banner` to `eu`, and overrode its greeting.
//! 4. `gone` was deleted after four samples of its usage. `snapshot save` wrote `cluster.snapshot`
//!    and `hub.snapshot`. Then kubectl made the ConfigMap `late`.
//! 5. `n1` and `hub` got SIGTERM, and all lost their power. `n1`'s `kubelet/usage-history` was
//!    copied in between, because that release's `machine stop --power-off` deletes it.
//!
//! The archive has the snapshots, the two kubeconfigs in `users`, and the data directories without
//! images, `reserve`, `orchestrator.log` and the store's spare segments.

use std::process::Command;
use std::sync::Arc;

use serde_json::{Value, json};
use tests::machines::{Kubectl, Machine};
use tests::past::Past;
use tests::process::eventually;
use tests::tools;
use tests::world::run;

const ARCHIVE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/cluster/e2e/upgrade/078c86d6.tar.gz");
/// A minute after the machines lost their power, in seconds since 1970.
const RESUMED_AT: i64 = 1_798_507_124;

/// The machines of the archive, at the addresses that they had.
struct Site {
    masters: [Machine; 2],
    node: Machine,
    hub: Machine,
    past: Past,
}

impl Site {
    /// Unpacks the kubeconfigs and these parts of the archive. None if the test is skipped.
    fn unpack(test: &str, parts: &[&str]) -> Option<Self> {
        let mut past = Past::new(test, tools::ours("orchestrator"))?;
        past.set_clock(RESUMED_AT);
        let [first, second, node, hub] = ["m1", "m2", "n1", "hub"].map(|name| past.host.add(name));
        run(Command::new("tar")
            .args(["-xzf", ARCHIVE, "users"])
            .args(parts)
            .current_dir(past.dir()));
        Some(Self { masters: [first, second], node, hub, past })
    }

    /// Starts the hub and these machines, all at once: a master waits for its quorum.
    fn start(&self, machines: &[&Machine]) {
        self.hub.spawn(&mut self.past.command(&self.hub, "federation up --api-port=6443"));
        for machine in machines {
            machine.spawn(&mut self.past.command(machine, "up"));
        }
        machines.iter().for_each(|machine| machine.wait_ready());
        self.hub.wait_ready();
    }

    /// kubectl with the archive's credentials. Its clock cannot be moved, so it checks no server.
    fn client(&self, user: &str, server: &Machine) -> Kubectl {
        let client = Kubectl::new(
            Arc::clone(&self.past.host.world),
            &self.past.dir().join("users").join(user),
        );
        let name = client.kubectl("config current-context");
        client.kubectl(&format!("config set-cluster {name} --insecure-skip-tls-verify"));
        client.at(&server.url())
    }
}

#[test]
fn data_of_078c86d6_opens_whole() {
    let parts = ["m1", "m2", "n1", "hub"];
    let Some(site) = Site::unpack("data_of_078c86d6_opens_whole", &parts) else { return };
    let machines = [&site.masters[0], &site.masters[1], &site.node];
    machines.iter().for_each(|machine| site.past.rename_cgroup(machine));
    site.start(&machines);

    for master in &site.masters {
        let client = site.client("cluster", master);
        the_objects_are_there(&client);
        client.kubectl(&format!("label configmap late {}=writes", master.name()));
        assert_eq!(site.past.ask(master, "node ls").matches(" voter ").count(), 2);
    }
    let client = site.client("cluster", &site.masters[0]);
    the_history_goes_on(&site, &client);
    the_workload_runs_and_scales(&site, &client);
    the_deleted_pod_has_its_log_and_usage(&site, &client);
    the_member_follows_the_hub(&site, &client);
}

#[test]
fn snapshots_of_078c86d6_restore() {
    let files = ["cluster.snapshot", "hub.snapshot"];
    let Some(site) = Site::unpack("snapshots_of_078c86d6_restore", &files) else { return };
    let master = &site.masters[0];
    for (machine, file) in [master, &site.hub].into_iter().zip(files) {
        run(site.past.command(machine, "snapshot restore").arg(site.past.dir().join(file)));
    }
    site.start(&[master]);

    let client = site.client("cluster", master);
    the_objects_are_there(&client);
    // The name is free: the snapshot is older.
    client.kubectl("create configmap late");
    the_member_follows_the_hub(&site, &client);
}

fn the_objects_are_there(client: &Kubectl) {
    let objects = client.items("secret/key configmap/settings service/web deployment/web node/n1");
    let [secret, settings, service, web, node] = &objects[..] else { panic!("{objects:?}") };
    assert_eq!(secret["data"]["password"], "czNjcmV0");
    assert_eq!(settings["data"]["colour"], "blue");
    assert_eq!(service["spec"]["clusterIP"], "10.96.0.80");
    assert_eq!(web["spec"]["template"]["spec"]["nodeName"], "n1");
    assert_eq!(node["spec"]["podCIDR"], "10.244.2.0/24");
}

fn the_history_goes_on(site: &Site, client: &Kubectl) {
    client.kubectl(r#"patch configmap settings -p {"data":{"colour":"green"}}"#);
    for master in &site.masters {
        let history = site.past.ask(master, "history configmap/settings");
        for change in ["created by kubernetes-admin", r#""red" -> "blue""#, r#""blue" -> "green""#]
        {
            assert!(history.contains(change), "no {change} in:\n{history}");
        }
    }
}

fn the_workload_runs_and_scales(site: &Site, client: &Kubectl) {
    eventually("the stored pod runs again, with its Secret", || {
        let variables = client.try_kubectl("exec web-99658cf9b-969xw -- testbox env").stdout;
        String::from_utf8_lossy(&variables).contains("password=s3cret").then_some(())
    });
    eventually("a master reaches it by its Service", || {
        site.masters[1].http("http://10.96.0.80/").ok()
    });
    client.kubectl("scale deployment web --replicas=2");
    client.eventually_json("deployment web", "two pods are ready", |web| {
        web["status"]["readyReplicas"] == 2
    });
    assert_eq!(client.items("replicasets").len(), 1, "the upgrade causes no roll-out");
}

fn the_deleted_pod_has_its_log_and_usage(site: &Site, client: &Kubectl) {
    assert_eq!(
        site.past.ask(&site.masters[0], "logs gone"),
        "testbox v1 of gone serves on port 8080\ntestbox v1 of gone got SIGTERM, serves on for 2s\n"
    );
    let usage =
        client.kubectl("get --raw /orchestrator/v1/usage/namespaces/default/pods?name=gone");
    let usage: Value = serde_json::from_str(&usage).expect("JSON");
    let items = usage["items"].as_array().into_iter().flatten();
    let memory = items.filter_map(|item| item["series"]["memory"].as_array()).flatten();
    assert_eq!(Vec::from_iter(memory.filter_map(Value::as_u64)), [458_752; 4], "{usage}");
}

fn the_member_follows_the_hub(site: &Site, member: &Kubectl) {
    let (hub, banner) = (site.client("hub", &site.hub), "-n shop configmap banner");
    assert_eq!(hub.json(banner)["data"], json!({"greeting": "hello", "season": "winter"}));
    hub.kubectl(&format!("patch {banner} -p {}", json!({"data": {"season": "spring"}})));
    let copy = member.eventually_json(banner, "the change reaches the member", |copy| {
        copy["data"]["season"] == "spring"
    });
    assert_eq!(copy["data"]["greeting"], "hallo", "the policy's override holds");
    assert_eq!(copy["metadata"]["uid"], "ccd7d739-4d27-4965-8f3d-262dd9759ea6", "the stored copy");
}
