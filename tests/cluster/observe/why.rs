//! `why` on a real cluster: its remedies work, it finds the change that a trouble began with, and it
//! shows only what the user may read.

use serde_json::{Value, json};
use tests::cluster::Cluster;
use tests::process::eventually;
use tests::tools;
use tests::world::text;

const NODE: &str = "
apiVersion: v1
kind: Node
metadata: {name: hidden}
spec: {taints: [{key: team, value: ml, effect: NoSchedule}]}
status: {allocatable: {cpu: 2, pods: 9}, conditions: [{type: Ready, status: 'True'}]}
";

const APP: &str = "
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec: {serviceAccountName: absent, containers: [{name: c, image: app}]}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec: {defaultBackend: {service: {name: web, port: {number: 80}}}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {storageClassName: fast, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
";

/// The Deployment is annotated as Helm does it, and sets a variable twice.
const SHOP: &str = "
apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop
  annotations: {meta.helm.sh/release-name: shop, meta.helm.sh/release-namespace: default}
spec:
  selector: {matchLabels: {app: shop}}
  template:
    metadata: {labels: {app: shop}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - {name: c, image: 'testbox:v1', args: [sleep, '999'], env: [{name: A}, {name: A}]}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: carts.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {kind: Cart, plural: carts}
  versions:
  - {name: v1, served: true, storage: true,
     schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
";

const CART: &str = "
apiVersion: example.com/v1
kind: Cart
metadata: {name: cart}
status: {conditions: [{type: Ready, status: 'False', message: a wheel is missing}]}
";

#[test]
fn a_trouble_is_traced_to_its_change_and_undone() {
    if !tests::root("why::a_trouble_is_traced_to_its_change_and_undone") {
        return;
    }
    let cluster = Cluster::up("why-change");
    let says = |args: &str, part: &str| {
        eventually(&format!("`{args}` says {part:?}"), || {
            let mut command = cluster.world.command(tools::ours("orchestrator"));
            command.env("KUBECONFIG", cluster.kubeconfig()).args(args.split(' '));
            Some(text(&command.output().ok()?)).filter(|text| text.contains(part))
        })
    };
    cluster.apply(SHOP);
    says("why --release shop", "Found nothing wrong in the release shop");

    // A later change by another program is not blamed.
    cluster.kubectl(r#"patch deployment shop --type json -p [{"op":"replace","path":"/spec/template/spec/containers/0/args/0","value":"absent"}]"#);
    says("why deployment/shop", "began with a change");
    cluster.kubectl("label namespace default team=a");
    let answer = says("why -l app=shop", "containers[name=c].args was changed");
    assert!(answer.contains(r#"hides previous definition of "A""#), "{answer}");
    assert!(!answer.contains("team"), "{answer}");
    says("history --release shop", "deployment.apps/shop changed by");

    let undo = answer.lines().find_map(|line| line.split_once("undo it: orchestrator "));
    says(&format!("{} --yes", undo.expect("a command").1), "deployment.apps/shop");
    says("why", "Found nothing wrong");

    cluster.apply(CART);
    says("why cart/cart", "a wheel is missing");
    let data: Value = serde_json::from_str(&says("why -A -o json", "wheel")).expect("JSON");
    assert_eq!([&data["verdict"], &data["objects"][0]["kind"]], ["fault", "Cart"]);
    says("why -l app=shop", "Found nothing wrong");
}

#[test]
fn remedies_work_and_rights_are_respected() {
    if !tests::root("why::remedies_work_and_rights_are_respected") {
        return;
    }
    let cluster = Cluster::up_with("why", &["--no-node"]);
    let says = |args: &str, part: &str| {
        eventually(&format!("`why {args}` says {part:?}"), || {
            let mut command = cluster.world.command(tools::ours("orchestrator"));
            command.env("KUBECONFIG", cluster.kubeconfig()).arg("why").args(args.split(' '));
            Some(text(&command.output().ok()?)).filter(|text| text.contains(part))
        })
    };
    let create = |name: &str, cpu: &str, tolerated: &str| {
        let container =
            json!({"name": "c", "image": "app", "resources": {"requests": {"cpu": cpu}}});
        let toleration = json!({"key": "team", "value": tolerated, "effect": "NoSchedule"});
        let spec = json!({"containers": [container], "tolerations": [toleration]});
        let pod =
            json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec});
        cluster.apply(&pod.to_string());
    };
    create("first", "500m", "web");
    says("pod/first", "no nodes available");
    cluster.apply(NODE);
    says("pod first", r#"{key: team, value: "ml", effect: NoSchedule}"#);
    create("first-again", "500m", "ml");
    let bound = says("first-again", "is on node hidden");
    assert!(!bound.contains("Could not read"), "{bound}");
    create("big", "3", "ml");
    says("big", "Request at most 1500m, which is free on hidden");
    create("big-again", "1500m", "ml");
    says("big-again", "is on node hidden");

    says("first --as ann", "Forbidden");
    cluster.kubectl("create role pods --verb get --resource pods");
    cluster.kubectl("create rolebinding pods --role pods --user ann");
    let limited = says("first --as ann", "nodes (forbidden)");
    assert!(
        limited.contains("untolerated taint")
            && !limited.contains("hidden")
            && !limited.contains("team"),
        "{limited}"
    );
    says("absent", "NotFound");
    says("pod/..", "invalid resource name");
    says("shop.test/cart", "why http://shop.test/cart");
    says("cm/web", "objects that have a status");

    cluster.apply(APP);
    says("deploy/web", r#"serviceaccount "absent" not found"#);
    says("ingress/web", "Its selector app=web matches no running pod.");
    cluster.kubectl("create serviceaccount absent");
    cluster.kubectl("rollout restart deployment/web");
    let chain = says("ingress/web", "untolerated taint");
    assert!(chain.contains("Service default/web has 0 of"), "{chain}");
    says("pvc/data", r#"storage class "fast" exists"#);
}
