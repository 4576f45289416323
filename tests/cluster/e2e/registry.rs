//! From a real registry to a Service that answers: what people try first.

use tests::cluster::Cluster;
use tests::process::{Process, eventually};
use tests::world::{run, text};

use crate::streams::busybox;

const CONFIG: &str = "version: 0.1\nstorage: {inmemory: {}}\nhttp: {addr: '127.0.0.1:5000'}\n";

#[test]
fn images_of_a_registry_run_and_reach_each_other() {
    if !tests::root("registry::images_of_a_registry_run_and_reach_each_other") {
        return;
    }
    let mut cluster = Cluster::up_on("registry", |dir| {
        let only_ours =
            "mirrors: {'127.0.0.1:5000': {endpoint: ['http://127.0.0.1:5000']}, '*': {}}";
        std::fs::write(dir.join("registries.yaml"), only_ours).expect("writes");
        std::fs::write(dir.join("registry.yaml"), CONFIG).expect("writes");
    });
    let mut serve = cluster.world.command(tests::tools::required("docker-registry"));
    serve.arg("serve").arg(cluster.dir().join("registry.yaml"));
    let mut registry = Process::start(&mut serve, &cluster.dir().join("registry.log"));
    registry.wait_for("listening on", 0);
    let archive = format!("docker-archive:{}", busybox(cluster.dir()).display());
    for (name, format) in [("box", "oci"), ("web", "v2s2")] {
        let mut push = cluster.world.command("skopeo");
        push.args(["--insecure-policy", "copy", "--dest-tls-verify=false", "--format", format]);
        run(push.arg(&archive).arg(format!("docker://127.0.0.1:5000/{name}")));
    }

    let script = "echo welcome >/tmp/index.html; exec busybox httpd -f -vv -h /tmp";
    run(cluster
        .kubectl_command("create deployment web --image=127.0.0.1:5000/web -- sh -c")
        .arg(script));
    cluster.kubectl("expose deployment web --port=80");
    let address = cluster.kubectl("get service web -o jsonpath={.spec.clusterIP}");
    eventually("the Service answers", || cluster.http(&format!("http://{address}/")).ok());
    // It waits for its input to end, so that kubectl is attached when it prints.
    let mut ask = cluster
        .kubectl_command("run box -i --rm --restart=Never --image=127.0.0.1:5000/box -- sh -c");
    let said = run(ask.arg("cat; busybox wget -qO- http://web"));
    assert!(said.contains("welcome"), "{said}");
    assert!(cluster.kubectl("logs deployment/web").contains("response:200"));

    // A program that ends at once is never ready; the pod's end tells kubectl to stop waiting.
    cluster.kubectl("run brief -i --rm --restart=Never --image=127.0.0.1:5000/box -- echo");

    cluster.kubectl("run typo --image=127.0.0.1:5000/wbe");
    eventually("the events tell of both pulls", || {
        let events = text(&cluster.try_kubectl("events"));
        let told = [
            "Successfully pulled image \"127.0.0.1:5000/web\"",
            "Failed to pull image \"127.0.0.1:5000/wbe\"",
        ];
        told.iter().all(|one| events.contains(one)).then_some(())
    });
    cluster.kubectl("delete deployment/web pod/typo --now");
    cluster.purge();
}
