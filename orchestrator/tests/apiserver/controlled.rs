//! What takes the API server and controllers together: evictions, Endpoints, certificates.

use api::{Status, bytes};
use master_runtime::Context;
use rcgen::{CertificateParams, DnType, KeyPair};
use registry::custom::Definitions;
use registry::{Config, Registry};
use store_client::Store;
use tasks::Tasks;
use tokio_util::sync::DropGuard;

use super::Api;

impl Api {
    /// A registry as another process would have it.
    pub(super) fn registry(&self) -> Registry {
        Registry::new(Store::from_channel(self.node.connect()), Config::default())
    }

    /// Runs the controllers for as long as the answer is held.
    pub(super) fn control(&self) -> DropGuard {
        let (tasks, pki) = (Tasks::new(), super::pki(self.folder.path().join("pki")));
        let config = controllers::Config {
            rotated: None,
            signer: pki.signer(),
            root_ca: pki.ca_pem,
            token_keys: pki.token_keys,
            grace_periods: controllers::GracePeriods::default(),
            history_retention: std::time::Duration::ZERO,
            is_hub: false,
            provisions_volumes: true,
        };
        let context = Context::new(self.registry(), &tasks, &tasks);
        let (registry, stop) = (context.registry.clone(), tasks.token());
        tasks.spawn("definitions", &tasks, async move {
            let definitions = Box::pin(Definitions::read(&registry, false)).await?;
            Box::pin(definitions.follow(stop)).await;
            Ok::<(), Status>(())
        });
        tasks.spawn("controllers", &tasks, controllers::run(context, config));
        tasks.token().drop_guard()
    }

    /// Writes a manifest to a file, and answers the command that creates what it holds.
    pub(super) fn manifest(&self, text: &str) -> String {
        let file = self.folder.path().join(uuid::Uuid::new_v4().to_string());
        std::fs::write(&file, text).expect("writes");
        format!("create --validate=false -f {}", file.display())
    }

    /// Asks until the answer is this.
    pub(super) async fn until(&self, line: &str, wanted: &str) {
        let deadline = tokio::time::Instant::now() + super::PATIENCE;
        loop {
            let said = self.attempt("admin", line).await;
            if said.ok && said.out.trim() == wanted {
                return;
            }
            assert!(tokio::time::Instant::now() < deadline, "{line}: {}{}", said.out, said.err);
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
    }

    /// The command that asks for a client certificate, whose key is kept under the request's name.
    pub(super) fn request(&self, name: &str, signer: &str, user: &str, groups: &[&str]) -> String {
        let (mut params, key) = (
            CertificateParams::default(),
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key"),
        );
        params.distinguished_name.push(DnType::CommonName, user);
        // Two spellings of one attribute: rcgen takes each once.
        let organization = [DnType::OrganizationName, DnType::CustomDnType(vec![2, 5, 4, 10])];
        for (attribute, group) in organization.into_iter().zip(groups) {
            params.distinguished_name.push(attribute, *group);
        }
        let pem = params.serialize_request(&key).and_then(|request| request.pem()).expect("signs");
        std::fs::write(self.folder.path().join(format!("{name}.key")), key.serialize_pem())
            .expect("writes");
        self.manifest(&format!(
            "apiVersion: certificates.k8s.io/v1\nkind: CertificateSigningRequest\n\
             metadata: {{name: {name}}}\nspec: {{signerName: kubernetes.io/{signer}, \
             username: forged, usages: [client auth, digital signature], request: {}}}",
            bytes::encode(pem.as_bytes())
        ))
    }

    /// Waits for the certificate of a request, and makes a user of that name with it.
    pub(super) async fn collect(&self, name: &str) {
        const FIELD: &str = "jsonpath={.status.certificate}";
        let pem = self.may("admin", &format!("wait csr/{name} --for={FIELD} -o {FIELD}")).await;
        let [certificate, key] =
            ["crt", "key"].map(|end| self.folder.path().join(format!("{name}.{end}")));
        std::fs::write(&certificate, bytes::decode(&pem).expect("base64")).expect("writes");
        let authority = super::pki(self.folder.path().join("pki")).ca_pem;
        self.kubeconfig(name, &authority, &super::user_files(&certificate, &key));
    }

    /// A pod of the label `app=web` that is ready at `10.0.0.NTH`.
    async fn ready_pod(&self, nth: u8) {
        self.may("admin", &format!("run p{nth} --image=x --labels=app=web")).await;
        let status = serde_json::json!({"status": {
            "phase": "Running", "conditions": [{"type": "Ready", "status": "True"}],
            "podIP": format!("10.0.0.{nth}"), "podIPs": [{"ip": format!("10.0.0.{nth}")}],
        }});
        self.may("admin", &format!("patch pod p{nth} --subresource=status -p {status}")).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn racing_evictions_keep_to_the_budget() {
    let Some(api) = Api::start().await else { return };
    let controllers = api.control();
    futures_util::future::join_all((1..=3).map(|nth| api.ready_pod(nth))).await;
    api.may("admin", "create pdb web --selector=app=web --min-available=2").await;
    api.until("get pdb web -o jsonpath={.status.disruptionsAllowed}", "1").await;
    let evict = async |nth: u8| {
        let path = format!("/api/v1/namespaces/default/pods/p{nth}/eviction");
        let eviction = format!(r#"{{"metadata": {{"name": "p{nth}"}}}}"#);
        api.feed(&["create", "--raw", &path, "-f", "-"], &eviction).await.err
    };
    let mut errors = futures_util::future::join_all((1..=3).map(evict)).await;
    errors.sort();
    assert!(errors[0].is_empty() && errors[1].contains("disruption budget"), "{errors:?}");
    api.until("get pdb web -o jsonpath={.status.expectedPods}{.status.disruptedPods}", "2").await;
    drop(controllers);
    api.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn endpoints_follow_pods_and_are_mirrored_where_there_are_none() {
    let Some(api) = Api::start().await else { return };
    let controllers = api.control();
    api.ready_pod(1).await;
    api.may("admin", "expose pod p1 --name=web --port=80 --target-port=8080").await;
    api.until("get endpoints web -o jsonpath={..addresses[*].ip}:{..port}", "10.0.0.1:8080").await;
    api.may("admin", "delete service web").await;
    api.until("get endpoints web --ignore-not-found", "").await;

    let own = "apiVersion: v1\nkind: Service\nmetadata: {name: db}\nspec: {ports: [{port: 1}]}\n---\n\
        apiVersion: v1\nkind: Endpoints\nmetadata: {name: db}\n\
        subsets: [{addresses: [{ip: 10.1.1.1}], ports: [{port: 2}]}]";
    api.may("admin", &api.manifest(own)).await;
    let slices = "get endpointslices -l kubernetes.io/service-name=db -o jsonpath={..addresses[*]}";
    api.until(slices, "10.1.1.1").await;
    let moved =
        |ip| format!(r#"patch endpoints db -p {{"subsets":[{{"addresses":[{{"ip":"{ip}"}}]}}]}}"#);
    api.may_not("admin", &moved("127.0.0.1"), "loopback range").await;
    api.may("admin", &moved("10.2.2.2")).await;
    api.until(slices, "10.2.2.2").await;
    api.may("admin", "delete endpoints db").await;
    api.until(slices, "").await;
    drop(controllers);
    api.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_approved_request_makes_a_user() {
    const SIGNER: &str = "kube-apiserver-client";
    let Some(api) = Api::start().await else { return };
    let controllers = api.control();
    api.may("admin", "create clusterrole c --verb=* --resource=csr,csr/approval,csr/status").await;
    api.may("admin", "create clusterrolebinding c --clusterrole=c --user=jane").await;
    let boss = api.request("boss", SIGNER, "ann", &["a", "system:masters"]);
    api.may_not("jane", &boss, "system:masters group is not allowed").await;
    api.may("jane", &api.request("ann", SIGNER, "ann", &["a", "b"])).await;
    api.until("get csr ann -o jsonpath={.spec.username}", "jane").await;
    api.may_not("jane", "certificate approve ann", "not permitted to approve").await;
    let by_status = r#"patch csr ann --subresource=status -p {"status":{"conditions":[{"type":"Approved","status":"True"}]}}"#;
    api.may_not("jane", by_status, "may not add a condition").await;
    api.may("admin", "certificate approve ann").await;
    api.collect("ann").await;
    assert!(api.may("ann", "auth whoami").await.contains("[a b system:authenticated]"));
    drop(controllers);
    api.end().await;
}

/// Goal: each of these kinds is stored with its defaults and shown, and refuses a wrong field.
#[tokio::test(flavor = "multi_thread")]
async fn rarer_kinds_are_checked_and_shown() {
    let Some(api) = Api::start().await else { return };
    let (mut good, mut bad) = (String::new(), String::new());
    let kinds = [
        ("node", "RuntimeClass", "handler: ok\noverhead: {podFixed: {cpu: 10m}}"),
        ("networking", "IPAddress", "spec: {parentRef: {resource: services, name: ok}}"),
        ("flowcontrol.apiserver", "FlowSchema", "spec: {priorityLevelConfiguration: {name: ok}}"),
        (
            "resource",
            "ResourceClaim",
            "spec: {devices: {requests: [{name: a, exactly: {deviceClassName: ok}}]}}",
        ),
        (
            "resource",
            "ResourceSlice",
            "spec: {driver: ok, allNodes: true, pool: {name: a, resourceSliceCount: 1}}",
        ),
        ("resource", "DeviceTaintRule", "spec: {taint: {key: ok, effect: None}}"),
        ("storagemigration", "StorageVersionMigration", "spec: {resource: {resource: ok}}"),
    ];
    for (group, kind, rest) in kinds {
        let head = format!(
            "---\napiVersion: {group}.k8s.io/v1\nkind: {kind}\nmetadata: {{name: 10.0.0.1}}"
        );
        good += &format!("{head}\n{rest}\n");
        bad += &format!("{head}\n{}\n", rest.replace("ok", "n/o/"));
    }
    let refused = api.attempt("admin", &api.manifest(&bad)).await.err;
    assert_eq!(refused.matches("is invalid").count(), kinds.len(), "{refused}");
    api.may("admin", &api.manifest(&good)).await;
    let shown = api.may("admin", "get ip,flowschemas,resourceclaims,servicecidrs").await;
    for cell in ["services/ok", "1000", "pending", "10.96.0.0/12"] {
        assert!(shown.contains(cell), "{cell}: {shown}");
    }
    let run = |class| {
        format!(
            r#"run p --image=x -o json --overrides={{"spec":{{"runtimeClassName":"{class}"}}}}"#
        )
    };
    api.may_not("admin", &run("other"), r#"RuntimeClass "other" not found"#).await;
    assert!(api.may("admin", &run("10.0.0.1")).await.contains(r#""cpu": "10m""#));
    api.end().await;
}
