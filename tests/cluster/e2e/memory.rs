//! Small inputs that expand. Each would take hundreds of megabytes or more if nothing bounded it.

use std::process::Command;

use serde_json::{Value, json};
use tests::cluster::Cluster;
use tests::process::eventually;
use tests::world::{run, text};

/// By how much all inputs together may raise the peak of the resident memory.
const GROWTH_KIB_MAX: u64 = 256 << 10;
/// The cap on further address space, which also counts what is only reserved.
const CAP_KIB: u64 = 1 << 20;
const THINGS: &str = "/apis/test.example/v1/things";

#[test]
fn no_small_input_takes_much_memory() {
    if !tests::root("memory::no_small_input_takes_much_memory") {
        return;
    }
    let mut cluster = Cluster::up("memory");
    restart_under_cap(&mut cluster);
    let idle = kib(&cluster, "VmHWM:");
    let check = |cluster: &Cluster, step: &str| {
        let growth = kib(cluster, "VmHWM:").saturating_sub(idle);
        assert!(growth < GROWTH_KIB_MAX, "up has grown by {growth} KiB after {step}");
    };
    define_things(&cluster);
    check(&cluster, "the definition");
    write_things(&cluster);
    check(&cluster, "custom objects");
    patch_a_thing(&cluster);
    check(&cluster, "patches");
    create_ingress(&cluster);
    await_ingress(&cluster);
    check(&cluster, "the Ingress");

    restart_under_cap(&mut cluster);
    await_ingress(&cluster);
    check(&cluster, "a start with the stored objects");
}

fn kib(cluster: &Cluster, name: &str) -> u64 {
    let path = format!("/proc/{}/status", cluster.process.pid());
    let status = std::fs::read_to_string(path).expect("up runs");
    let number = status.split_once(name).and_then(|(_, rest)| rest.split_whitespace().next());
    number.expect("up runs").parse().expect("a number")
}

fn restart_under_cap(cluster: &mut Cluster) {
    cluster.terminate();
    // Freed memory goes back at once, so that the peak depends neither on time nor on the cores.
    let mut up = cluster.up_command();
    cluster.up_again_by(up.env("_RJEM_MALLOC_CONF", "dirty_decay_ms:0"));
    let limit = format!("--data={}", (kib(cluster, "VmData:") + CAP_KIB) << 10);
    run(Command::new("prlimit").arg(format!("--pid={}", cluster.process.pid())).arg(limit));
}

/// Runs kubectl with a file as its last word, and expects its output to have `says`.
fn send(cluster: &Cluster, args: &str, body: &Value, says: &str) {
    let (file, body) = (cluster.dir().join("body.json"), body.to_string());
    assert!(body.len() < 150_000, "the input is small");
    std::fs::write(&file, body).expect("the folder is ours");
    let said = text(&cluster.kubectl_command(args).arg(file).output().expect("kubectl starts"));
    assert!(said.contains(says), "{args}: no {says:?} in {said:.1000}");
}

fn fields(count: usize, value: impl Fn(usize) -> Value) -> Value {
    (0..count).map(|nth| (nth.to_string(), value(nth))).collect()
}

fn thing(name: &str, spec: &Value) -> Value {
    json!({"apiVersion": "test.example/v1", "kind": "Thing", "metadata": {"name": name}, "spec": spec})
}

fn define_things(cluster: &Cluster) {
    let object = |properties| json!({"type": "object", "properties": properties});
    let pattern = |nth| json!({"type": "string", "pattern": format!("^.{{0,{}}}$", 3000 + nth)});
    let checked = json!({"type": "integer", "x-kubernetes-validations": [{"rule": "self > 0"}]});
    let long = json!({"type": "string", "default": "x".repeat(50_000)});
    let spec = object(json!({
        "patterns": object(fields(100, pattern)),
        "defaults": {"type": "array", "items": object(json!({"long": long}))},
        "rules": {"type": "object", "additionalProperties": {"type": "array", "items": checked}},
        "free": {"type": "object", "x-kubernetes-preserve-unknown-fields": true},
    }));
    let column = json!({"name": "all", "type": "string", "jsonPath": ".spec.free.text"});
    let definition = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "things.test.example"},
        "spec": {
            "group": "test.example", "scope": "Cluster", "names": {"kind": "Thing", "plural": "things"},
            "versions": [{
                "name": "v1", "served": true, "storage": true,
                "schema": {"openAPIV3Schema": object(json!({"spec": spec}))},
                "additionalPrinterColumns": vec![column; 1200],
            }],
        },
    });
    send(cluster, "create --validate=false -f", &definition, "created");
    eventually("things are served", || {
        cluster.try_kubectl("get things").status.success().then_some(())
    });
}

fn write_things(cluster: &Cluster) {
    let create = format!("create --raw {THINGS} -f");
    for (name, spec, says) in [
        ("patterns", json!({"patterns": fields(100, |_| "a".into())}), "\"uid\""),
        ("defaults", json!({"defaults": vec![json!({}); 20_000]}), "would add more than 8 MiB"),
        ("rules", json!({"rules": {"k".repeat(60_000): vec![1; 8000]}}), "\"uid\""),
        ("columns", json!({"free": {"text": "x".repeat(140_000)}}), "\"uid\""),
    ] {
        send(cluster, &create, &thing(name, &spec), says);
    }
    assert!(cluster.kubectl("get thing columns --no-headers").len() < 200_000);
}

fn patch_a_thing(cluster: &Cluster) {
    let version = |number: usize| {
        let free = json!({"a": {}, "k".repeat(60_000): fields(5000, |_| number.into())});
        thing("patched", &json!({"free": free}))
    };
    let apply =
        |manager| format!("apply --validate=false --server-side --field-manager={manager} -f");
    send(cluster, &apply("one"), &version(1), "applied");
    send(cluster, &apply("two"), &version(2), "Apply failed with 5000 conflicts");
    let double =
        |nth| json!({"op": "copy", "from": "/spec/free/a", "path": format!("/spec/free/a/{nth}")});
    let patch = (0..18).map(double).collect();
    send(cluster, "patch thing patched --type=json --patch-file", &patch, "exceeding the limit");
}

fn create_ingress(cluster: &Cluster) {
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    let path = |nth| {
        let path = format!("/{nth}-([a-z]{{1,70}}-){{1,80}}");
        json!({"path": path, "pathType": "ImplementationSpecific", "backend": backend})
    };
    let mut rules = Vec::from_iter((0..1000).map(|nth| json!({"host": format!("h{nth}.test")})));
    rules.push(json!({"http": {"paths": Vec::from_iter((0..600).map(path))}}));
    let annotations = json!({
        "nginx.ingress.kubernetes.io/use-regex": "true",
        "nginx.ingress.kubernetes.io/ssl-redirect": "false",
    });
    let ingress = json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
        "metadata": {"name": "many", "annotations": annotations},
        "spec": {"defaultBackend": backend, "rules": rules, "tls": vec![json!({}); 10_000]},
    });
    send(cluster, "create --validate=false -f", &ingress, "created");
}

fn await_ingress(cluster: &Cluster) {
    eventually("the Ingress is closed, and says why", || {
        cluster.http("http://127.0.0.1/599-a-").err().filter(|why| why.contains("503"))?;
        cluster.kubectl("get events").contains("of this Ingress take too much memory").then_some(())
    });
}
