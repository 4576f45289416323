//! From a real registry to a Service that answers, and from a push to a pod: what people try first.

use serde_json::Value;
use tests::cluster::Cluster;
use tests::process::{Process, eventually};
use tests::world::{assert_error, run, text};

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
    a_pushed_image_runs_in_its_own_namespace(&cluster);
    cluster.purge();
}

/// The suite `pushed-images` has other clients, several masters, and the limits.
fn a_pushed_image_runs_in_its_own_namespace(cluster: &Cluster) {
    let image = |args: &str| {
        let mut command = cluster.world.command(tests::tools::ours("orchestrator"));
        command.env("KUBECONFIG", cluster.kubeconfig()).current_dir(cluster.dir());
        command.arg("image").args(args.split(' ')).output().expect("the binary starts")
    };
    let start = |pod: &str| cluster.kubectl(&format!("run {pod} --restart=Never -- echo pushed"));
    start("early --image=shop:v2 --image-pull-policy=Never");
    let push = "push shop:v2 --from busybox.tar";
    assert_error(&image(&format!("{push} --as=jane")), "cannot create resource \"images\"");
    assert!(!cluster.data_dir().join("pushed-images").exists());
    let pushed = text(&image(push));
    assert!(pushed.starts_with("pushed shop:v2 from busybox.tar to namespace default"), "{pushed}");
    assert!(text(&image(push)).contains("(sent 0B of"));

    start("late --image=shop:v2");
    cluster.kubectl("wait pod/early pod/late --for=jsonpath={.status.phase}=Succeeded");
    let field = |path: &str| cluster.kubectl(&format!("get pod late -o jsonpath={{{path}}}"));
    assert_eq!(field(".spec.containers[0].image"), "shop:v2");
    assert_eq!(field(".status.containerStatuses[0].image"), "shop:v2");
    let pinned = field(".status.containerStatuses[0].imageID");
    assert!(pinned.starts_with("registry.orchestrator.local/default/shop@sha256:"), "{pinned}");
    an_applied_pod_stays_as_written(cluster);
    start(&format!("other -n kube-system --image={pinned}"));
    cluster.eventually_json("pod other -n kube-system", "another namespace is refused", |pod| {
        pod["status"].to_string().contains("belongs to namespace default")
    });

    let search = "get --raw /v2/_images?repository=shop";
    assert!(cluster.kubectl(search).contains(r#"[{"namespace":"default","tags":["v2"]}]"#));
    assert!(cluster.kubectl(&format!("{search} --as=jane")).contains(r#""items":[]"#));

    assert!(text(&image("pushed ls")).contains("shop    v2    sha256:"));
    assert_eq!(text(&image("pushed rm shop:v2")).trim(), "removed shop:v2");
    assert_error(&image("pushed rm shop:v2"), "namespace default has no pushed image shop:v2");

    // The node still has the image, as it would for a later namespace of this name.
    start(&format!("heir --image={pinned}"));
    await_status(cluster, "heir", "has no pushed image");

    assert!(image(push).status.success());
    only_whole_images_count(cluster);
}

fn an_applied_pod_stays_as_written(cluster: &Cluster) {
    let file = cluster.dir().join("applied.yaml");
    let pod = "{apiVersion: v1, kind: Pod, metadata: {name: applied}, spec: {restartPolicy: Never, \
               containers: [{name: c, image: 'shop:v2', args: [echo]}]}}";
    std::fs::write(&file, format!("---\n{pod}")).expect("writes");
    let with_file = |verb: &str| cluster.kubectl(&format!("{verb} -f {}", file.display()));
    with_file("apply");
    await_status(cluster, "applied", "Succeeded");
    assert_eq!(with_file("apply").trim(), "pod/applied unchanged");
    assert_eq!(with_file("diff"), "");
}

fn await_status(cluster: &Cluster, pod: &str, part: &str) {
    cluster.eventually_json(&format!("pod {pod}"), part, |pod| {
        pod["status"].to_string().contains(part)
    });
}

/// Method: variants of the manifest of `shop:v2`, whose layer the node has.
fn only_whole_images_count(cluster: &Cluster) {
    let original = cluster.kubectl("get --raw /v2/default/shop/manifests/v2");
    let parsed: Value = serde_json::from_str(&original).expect("a manifest");
    let push = |name: &str, manifest: &str, blobs: &[&Value]| {
        let file = cluster.dir().join("variant.json");
        std::fs::write(&file, manifest).expect("writes");
        for digest in blobs.iter().filter_map(|blob| blob["digest"].as_str()) {
            let mount = format!("/v2/default/{name}/blobs/uploads/?mount={digest}");
            cluster.kubectl(&format!("create --raw {mount} -f /dev/null"));
        }
        let path = format!("/v2/default/{name}/manifests/v1");
        cluster.kubectl(&format!("replace --raw {path} -f {}", file.display()));
    };
    let blobs = [&parsed["config"], &parsed["layers"][0]];

    push("testbox", &original.replace("oci.image.config", "cncf.helm.config"), &blobs);
    let admitted = cluster.kubectl("run chart --image=testbox:v1 --dry-run=server -o json");
    assert!(!admitted.contains("registry.orchestrator.local"), "{admitted}");

    push("guess", &original.replace("layer.v1", "layer.nondistributable.v1"), &blobs[..1]);
    cluster.kubectl("run guess --image=guess:v1 --restart=Never -- echo");
    await_status(cluster, "guess", "non-distributable layer");

    // The pod is Pending, so it follows its tag.
    push("guess", &original, &blobs);
    await_status(cluster, "guess", "Succeeded");
}
