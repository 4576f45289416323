//! One namespace through its life: `diff` before it exists, `why` for its crashing pod, its `history`,
//! and `rewind` after mistakes, after the loss of its claims, and after its deletion.

use std::process::{Command, Output};

use serde_json::Value;
use tests::cluster::Cluster;
use tests::process::eventually;
use tests::tools;
use tests::world::text;

const SHOP: &str = "
{apiVersion: v1, kind: Namespace, metadata: {name: shop, labels: {team: a}}}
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
---
{apiVersion: example.com/v1, kind: Cart, metadata: {name: cart, namespace: shop}, size: 1}
---
{apiVersion: v1, kind: Secret, metadata: {name: key, namespace: shop}, stringData: {p: hunter2}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: settings, namespace: shop}, data: {mode: good}}
---
{apiVersion: v1, kind: Service, metadata: {name: web, namespace: shop}, spec: {ports: [{port: 80}]}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: shop}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{name: web, image: 'testbox:v1', args: [no-such-command]}]}
---
apiVersion: batch/v1
kind: Job
metadata: {name: migrate, namespace: shop}
spec:
  suspend: true
  template: {spec: {restartPolicy: Never, containers: [{name: c, image: 'testbox:v1'}]}}
";

const CLAIM: &str = "
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data, namespace: shop}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
";

const DATABASE: &str = "
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db, namespace: shop}
spec:
  replicas: 2
  podManagementPolicy: Parallel
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete, whenScaled: Delete}
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      containers:
      - {name: db, image: 'testbox:v1', args: [sleep, '999'], volumeMounts: [{name: v, mountPath: /v}]}
  volumeClaimTemplates:
  - metadata: {name: v}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
";

#[test]
fn a_namespace_goes_back_and_loses_no_data() {
    if !tests::root("rewind::a_namespace_goes_back_and_loses_no_data") {
        return;
    }
    let cluster = Cluster::up("rewind");
    std::fs::write(cluster.dir().join("shop.yaml"), SHOP).expect("the folder is ours");
    let before_it_existed = now(&cluster);
    let new = ours(&cluster, "diff -f shop.yaml", 1);
    assert!(new.contains("+kind: Cart") && new.contains("+  mode: good"), "{new}");
    assert!(new.contains("+  p: '***'") && !new.contains("hunter2"), "{new}");
    ours(&cluster, "apply --server-side -f shop.yaml", 0);
    eventually("`why` shows the last lines of the crash", || {
        ours(&cluster, "why -n shop deploy/web", 0).contains("  | ").then_some(())
    });
    cluster.eventually_items("-n shop pods", "the pod's status has the crash", |pods| {
        pods.iter()
            .any(|pod| pod["status"]["containerStatuses"][0]["restartCount"].as_u64() > Some(0))
    });
    let refusal = ours(&cluster, &format!("rewind -n shop --to {before_it_existed} -y"), 1);
    assert!(refusal.contains("had no objects"), "{refusal}");

    let then = own_an_object_and_note_the_time(&cluster);
    only_a_new_fault_fails_the_wait(&cluster, &then);
    make_mistakes(&cluster);
    history_lists_the_mistakes(&cluster, &then);
    nothing_is_written_unasked_or_without_the_right(&cluster, &then);
    the_mistakes_are_undone(&cluster, &then);
    one_object_goes_back_although_nobody_reads_the_plan(&cluster);
    a_service_gets_its_node_port_back_or_a_warning(&cluster);
    a_deleted_definition_returns_with_its_resources(&cluster);
    let with_two_claims = a_team_gets_its_claims_back(&cluster);
    a_retained_volume_returns_to_its_claim(&cluster);
    push_image(&cluster);
    let (spare, then) = delete_the_second_claim(&cluster);

    let namespace_uid = cluster.kubectl("get namespace shop -o jsonpath={.metadata.uid}");
    cluster.kubectl("delete namespace shop");
    wait_for_trash(&cluster, 2);
    ours(&cluster, &format!("rewind -n shop --to {then} -y"), 0);
    wait_for_row(&cluster);
    assert_eq!(cluster.json("namespace/shop")["metadata"]["labels"]["team"], "a");
    assert_eq!(cluster.json("-n shop cart/cart")["size"], 1);
    assert_eq!(cluster.json("-n shop secret/key")["data"]["p"], "aHVudGVyMg==");
    a_later_namespace_gets_no_files_by_itself(&cluster, &spare);
    assert_has(&ours(&cluster, "image pushed ls -n shop", 0), &["site"]);
    let earlier_images = format!("get --raw /v2/_images/shop/{namespace_uid} --as bob");
    assert_has(&ours(&cluster, &earlier_images, 1), &["cannot list"]);

    std::fs::remove_dir_all(cluster.data_dir().join("storage/.bin")).expect("is there");
    wait_for_trash(&cluster, 0);
    let plan = ours(&cluster, &format!("rewind -n shop --to {with_two_claims} --dry-run"), 0);
    assert_has(&plan, &["create persistentvolumeclaim/v-db-1: with the files of its last backup"]);
    a_later_namespace_gets_images_only_for_the_same_team(&cluster);
}

const TRASH: &str = "get --raw /orchestrator/v1/bin/namespaces/shop/persistentvolumeclaims";

fn wait_for_trash(cluster: &Cluster, claims: usize) {
    eventually(&format!("the trash has {claims} claims"), || {
        (cluster.kubectl(TRASH).matches(r#""pending":false"#).count() == claims).then_some(())
    });
}

fn wait_for_row(cluster: &Cluster) {
    let row = || text(&cluster.try_kubectl("-n shop exec db-0 -- testbox cat /v/row"));
    eventually("the database has its files", || (row() == "kept").then_some(()));
}

/// Returns a time at which both claims exist again.
fn a_team_gets_its_claims_back(cluster: &Cluster) -> String {
    let wait = "-n shop wait statefulset/db --for=jsonpath={.status.readyReplicas}=2 --timeout=60s";
    cluster.kubectl("-n shop create rolebinding bob --clusterrole admin --user bob");
    cluster.apply(DATABASE);
    cluster.kubectl(wait);
    cluster.kubectl("-n shop exec db-0 -- testbox write /v/row kept");
    let then = now(cluster);
    cluster.kubectl("-n shop delete statefulset db");
    wait_for_trash(cluster, 2);
    let done = ours(cluster, &format!("rewind -n shop --to {then} -y --as bob"), 0);
    assert_has(&done, &["create persistentvolumeclaim/v-db-0: with its files"]);
    cluster.kubectl(wait);
    wait_for_row(cluster);
    now(cluster)
}

/// A team's rewind makes the claim wait for the volume, and an administrator's binds it.
fn a_retained_volume_returns_to_its_claim(cluster: &Cluster) {
    let node = cluster.kubectl("get nodes -o jsonpath={.items[0].metadata.name}");
    let metadata =
        format!("name: kept, annotations: {{volume.kubernetes.io/selected-node: {node}}}");
    cluster.apply(&CLAIM.replace("name: data", &metadata));
    let bound_volume = || {
        cluster.kubectl("-n shop wait pvc/kept --for=jsonpath={.status.phase}=Bound --timeout=60s");
        cluster.kubectl("-n shop get pvc/kept -o jsonpath={.spec.volumeName}")
    };
    let volume = bound_volume();
    let retain = r#"{"spec":{"persistentVolumeReclaimPolicy":"Retain"}}"#;
    cluster.kubectl(&format!("patch pv {volume} -p {retain}"));
    let rewind = format!("rewind -n shop --to {} -y", now(cluster));
    cluster.kubectl("-n shop delete pvc/kept");

    assert_has(&ours(cluster, &format!("{rewind} --as bob"), 1), &["until an administrator"]);
    assert_eq!(cluster.json("-n shop pvc/kept")["status"]["phase"], "Pending");
    assert_has(&ours(cluster, &rewind, 0), &["with its retained volume"]);
    assert_eq!(bound_volume(), volume);
    assert_has(&ours(cluster, &rewind, 0), &["Nothing in shop differs"]);
}

/// Pushes `site:v1`, from an archive as `docker save` writes it.
fn push_image(cluster: &Cluster) {
    let pack = r#"
        tar -cf layer.tar shop.yaml
        rootfs='{"type":"layers","diff_ids":["sha256:'$(sha256sum layer.tar | cut -c-64)'"]}'
        echo '{"architecture":"amd64","os":"linux","rootfs":'"$rootfs}" >config.json
        echo '[{"Config":"config.json","RepoTags":["site:v1"],"Layers":["layer.tar"]}]' >manifest.json
        tar -cf site.tar manifest.json config.json layer.tar"#;
    tests::world::run(Command::new("sh").args(["-ec", pack]).current_dir(cluster.dir()));
    ours(cluster, "image push site:v1 --from site.tar -n shop", 0);
}

/// Returns its uid, and a time after its deletion.
fn delete_the_second_claim(cluster: &Cluster) -> (String, String) {
    let uid = cluster.kubectl("-n shop get pvc v-db-1 -o jsonpath={.metadata.uid}");
    cluster.kubectl("-n shop scale statefulset db --replicas 1");
    cluster.kubectl("-n shop wait pvc/v-db-1 --for=delete --timeout=60s");
    (uid, now(cluster))
}

fn a_later_namespace_gets_no_files_by_itself(cluster: &Cluster, uid: &str) {
    assert!(cluster.kubectl(TRASH).contains(uid));
    assert!(!cluster.kubectl(&format!("{TRASH} --as bob")).contains(uid));
    let source = format!("{{apiGroup: orchestrator.local, kind: DeletedClaim, name: '{uid}'}}");
    let claim = CLAIM.replace("name: data", "name: heir");
    cluster.apply(&claim.replace("spec: {", &format!("spec: {{dataSourceRef: {source}, ")));
    let events = "-n shop events --field-selector involvedObject.name=heir";
    cluster.eventually_items(events, "the claim is refused", |events| {
        events
            .iter()
            .any(|event| event["message"].to_string().contains("an earlier one of this name"))
    });
    assert_eq!(cluster.json("-n shop pvc/heir")["status"]["phase"], "Pending");
}

fn run(cluster: &Cluster, args: &str) -> Output {
    let mut command = cluster.world.command(tools::ours("orchestrator"));
    command.env("KUBECONFIG", cluster.kubeconfig()).current_dir(cluster.dir());
    command.env_remove("KUBECTL_EXTERNAL_DIFF").args(args.split(' '));
    command.output().expect("the binary starts")
}

#[track_caller]
pub(super) fn ours(cluster: &Cluster, args: &str, code: i32) -> String {
    let output = run(cluster, args);
    assert_eq!(output.status.code(), Some(code), "{args}: {}", text(&output));
    text(&output)
}

#[track_caller]
pub(super) fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in:\n{text}");
    }
}

pub(super) fn now(cluster: &Cluster) -> String {
    let window = cluster.kubectl("get --raw /orchestrator/v1/history");
    let window: Value = serde_json::from_str(&window).expect("JSON");
    window["now"].as_str().expect("a time").to_owned()
}

fn own_an_object_and_note_the_time(cluster: &Cluster) -> String {
    let uid = &cluster.json("-n shop service/web")["metadata"]["uid"];
    let owner = format!("{{apiVersion: v1, kind: Service, name: web, uid: {uid}}}");
    let metadata = format!("{{name: owned, namespace: shop, ownerReferences: [{owner}]}}");
    cluster.apply(&format!("apiVersion: v1\nkind: ConfigMap\nmetadata: {metadata}"));
    now(cluster)
}

/// The Deployment of this namespace has never worked.
fn only_a_new_fault_fails_the_wait(cluster: &Cluster, then: &str) {
    // The fault of a pod that is only seconds old is not excused yet, so this has to wait.
    let rewind = format!("rewind cm/settings -n shop --to {then} -y --wait --timeout");
    let waited = ours(cluster, &format!("{rewind} 60s"), 0);
    assert_has(&waited, &["did not work at the earlier time either"]);

    cluster.kubectl("-n shop create deployment new --image missing:v1");
    assert_has(&ours(cluster, &format!("{rewind} 0"), 1), &["shop does not work"]);
    cluster.kubectl("-n shop delete deployment new");

    a_custom_resource_has_to_be_ready_again(cluster);
}

fn a_custom_resource_has_to_be_ready_again(cluster: &Cluster) {
    cluster.apply(
        "apiVersion: apiextensions.k8s.io/v1\nkind: CustomResourceDefinition\n\
         metadata: {name: tills.shop.example}\n\
         spec: {group: shop.example, scope: Namespaced, names: {kind: Till, plural: tills}, \
         versions: [{name: v1, served: true, storage: true, subresources: {status: {}}, schema: \
         {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]}",
    );
    cluster.kubectl("wait crd/tills.shop.example --for=condition=Established");
    cluster.apply("apiVersion: shop.example/v1\nkind: Till\nmetadata: {name: a}");
    let report_ready = || {
        let status = r#"{"status":{"conditions":[{"type":"Ready","status":"True"}]}}"#;
        cluster.kubectl(&format!("patch till a --subresource status --type merge -p {status}"));
    };
    report_ready();

    let rewind = format!("rewind till/a --to {} -y --wait --timeout 0", now(cluster));
    cluster.kubectl("delete till a");
    assert_has(&ours(cluster, &rewind, 1), &["has not reported it ready again"]);
    report_ready();
    ours(cluster, &rewind, 0);
    cluster.kubectl("delete crd tills.shop.example");
}

fn make_mistakes(cluster: &Cluster) {
    let address = cluster.kubectl("-n shop get service web -o jsonpath={.spec.clusterIP}");
    cluster.kubectl("-n shop delete service/web cm/owned job/migrate --ignore-not-found");
    cluster.kubectl(&format!("create service clusterip heir --tcp 80 --clusterip {address}"));
    cluster.kubectl(r#"-n shop patch cm settings -p {"data":{"mode":"bad"}}"#);
    cluster.kubectl(r#"-n shop patch secret key -p {"stringData":{"p":"hunter3"}}"#);
    cluster.kubectl("-n shop set image deployment/web web=testbox:v2");
    cluster.kubectl("-n shop create cm stray");
    cluster.apply(CLAIM);
}

fn history_lists_the_mistakes(cluster: &Cluster, then: &str) {
    let history = ours(cluster, &format!("history -n shop --since {then}"), 0);
    let newest_first =
        ["configmap/stray created", r#"~ data.mode: "good" -> "bad""#, "service/web deleted"];
    assert_has(&history, &newest_first);
    assert!(newest_first.map(|part| history.find(part)).is_sorted(), "{history}");
    assert!(!history.contains("replicaset"), "{history}");
    assert_has(&ours(cluster, "history -n shop --limit 1", 0), &["There are older changes"]);
}

fn nothing_is_written_unasked_or_without_the_right(cluster: &Cluster, then: &str) {
    let rewind = format!("rewind -n shop --to {then}");
    let shown = ours(cluster, &format!("{rewind} --dry-run"), 0);
    assert_has(
        &shown,
        &["  -  mode: bad\n  +  mode: good", "*** (before)", "delete configmap/stray"],
    );
    assert!(!shown.contains("aHVudGVy") && !shown.contains("dry run fails"), "{shown}");
    assert!(!shown.contains("is deprecated"), "{shown}");
    assert_has(&ours(cluster, &rewind, 1), &["add --yes"]);
    assert_has(&ours(cluster, "rewind --to 2026-01-02 15:04:05", 1), &["in quotes"]);
    assert_has(&ours(cluster, &format!("{rewind} ns/shop --dry-run"), 0), &["only the Namespace"]);
    cluster.kubectl("create clusterrolebinding ann --clusterrole view --user ann");
    let refused = ours(cluster, &format!("{rewind} -y --as ann"), 1);
    assert_has(&refused, &["dry run fails", "may not list them", "cannot update resource"]);
    assert_eq!(cluster.json("-n shop cm/settings")["data"]["mode"], "bad");
}

fn the_mistakes_are_undone(cluster: &Cluster, then: &str) {
    let rewind = format!("rewind -n shop --to {then} -y");
    let done = ours(cluster, &rewind, 0);
    assert_has(&done, &["leave  job.batch/migrate", "leave  persistentvolumeclaim/data"]);
    assert_has(&done, &["If this is interrupted", "or undo it with --to "]);
    let selected = format!(" --kubeconfig {} --context ", cluster.kubeconfig().display());
    assert_has(&done, &["To undo this: orchestrator rewind -n shop --to ", &selected]);
    assert_eq!(cluster.json("-n shop cm/settings")["data"]["mode"], "good");
    let left = cluster.kubectl("-n shop get cm,job,pvc -o name");
    assert!(left.contains("/data") && !left.contains("stray") && !left.contains("job"), "{left}");
    let owner = &cluster.json("-n shop cm/owned")["metadata"]["ownerReferences"][0];
    assert_eq!(owner["uid"], cluster.json("-n shop service/web")["metadata"]["uid"]);
    assert_has(&ours(cluster, &rewind, 0), &["Nothing else in shop differs"]);

    // The fields have their earlier managers again, so the next release meets no conflict.
    let next = SHOP.replace("good", "better").replace("v1', args", "v2', args");
    std::fs::write(cluster.dir().join("next.yaml"), next).expect("the folder is ours");
    ours(cluster, "apply --server-side -f next.yaml", 0);
}

fn one_object_goes_back_although_nobody_reads_the_plan(cluster: &Cluster) {
    let then = now(cluster);
    cluster.kubectl("-n shop label cm/settings service/web mistake=yes");

    let (reader, closed_pipe) = std::io::pipe().expect("a pipe");
    drop(reader);
    let mut command = cluster.world.command(tools::ours("orchestrator"));
    command.env("KUBECONFIG", cluster.kubeconfig()).stdout(closed_pipe);
    command.args(["rewind", "cm/settings", "-n", "shop", "--to", then.as_str(), "-y"]);
    let done = text(&command.output().expect("the binary starts"));

    assert_has(&done, &["To undo this: orchestrator rewind cm/settings -n shop"]);
    assert_eq!(cluster.kubectl("-n shop get cm,service -l mistake -o name").trim(), "service/web");
}

fn a_service_gets_its_node_port_back_or_a_warning(cluster: &Cluster) {
    let create = |name: &str, port: u16| {
        cluster.kubectl(&format!("create service nodeport {name} --tcp 80 --node-port {port}"));
    };
    create("front -n shop", 30080);
    create("side -n shop", 30081);
    let rewind = format!("rewind -n shop --to {} -y", now(cluster));
    let address = cluster.kubectl("-n shop get service front -o jsonpath={.spec.clusterIP}");

    cluster.kubectl("-n shop delete service front side");
    cluster.kubectl(&format!("create service clusterip address --tcp 80 --clusterip {address}"));
    create("renamed -n shop", 30080);
    create("neighbour", 30081);

    assert_has(&ours(cluster, &rewind, 0), &["service/side could not get its node port 30081"]);
    assert_eq!(cluster.json("-n shop service/front")["spec"]["ports"][0]["nodePort"], 30080);
}

fn a_deleted_definition_returns_with_its_resources(cluster: &Cluster) {
    let rewind = format!("rewind -n shop --to {} -y", now(cluster));
    cluster.kubectl("delete crd carts.example.com");

    let done = ours(cluster, &rewind, 0);
    assert_has(&done, &["carts.example.com created", "/cart created"]);
}

fn a_later_namespace_gets_images_only_for_the_same_team(cluster: &Cluster) {
    cluster.kubectl("create namespace blog");
    ours(cluster, "image push site:v1 --from site.tar -n blog", 0);
    // No node fits the pod, so its image is never pulled.
    cluster.apply(
        "
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: blog}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec: {nodeSelector: {zone: none}, containers: [{name: web, image: 'site:v1'}]}
",
    );
    let rewind = format!("rewind -n blog --to {} -y", now(cluster));
    cluster.kubectl("delete namespace blog");
    cluster.kubectl("create namespace blog");
    let fields = "{.items[*].spec.containers[0].image}{.items[*].metadata.annotations.*}";
    let image = || cluster.kubectl(&format!("-n blog get pods -o jsonpath={fields}"));

    assert_has(&ours(cluster, &format!("{rewind} deploy/web"), 1), &["deleted and created again"]);
    assert_has(&ours(cluster, &rewind, 0), &["/web created", "leave  image/site", "--same-team"]);
    eventually("the pod asks for the public image", || (image().trim() == "site:v1").then_some(()));

    ours(cluster, &format!("{rewind} --same-team"), 0);
    assert_has(&image(), &["/blog/site:v1@sha256:"]);
    assert!(!ours(cluster, &rewind, 0).contains("--same-team"));
}
