//! Tokens, roles and impersonation, as kubectl meets them.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Empty};
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use pki::jwt::Jwt;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::{Api, Said};

impl Api {
    /// Runs kubectl with arguments that are split at blanks.
    pub(super) async fn attempt(&self, user: &str, line: &str) -> Said {
        self.as_user(user, &line.split(' ').collect::<Vec<_>>()).await
    }

    /// A command that must succeed; what it printed.
    pub(super) async fn may(&self, user: &str, line: &str) -> String {
        let said = self.attempt(user, line).await;
        assert!(said.ok, "{user}: {line}: {}", said.err);
        said.out.trim().to_owned()
    }

    /// A command that must fail with these words.
    pub(super) async fn may_not(&self, user: &str, line: &str, words: &str) {
        let said = self.attempt(user, line).await;
        assert!(!said.ok && said.err.contains(words), "{user}: {line}: {}{}", said.out, said.err);
    }

    /// Posts an object to a path; the answer.
    pub(super) async fn post(&self, path: &str, object: Value) -> Value {
        let said = self.feed(&["create", "--raw", path, "-f", "-"], &object.to_string()).await;
        serde_json::from_str(&said.out).unwrap_or_else(|_| panic!("{path}: {}", said.err))
    }

    /// The command that posts an object to a path.
    pub(super) fn posting(&self, path: &str, object: &Value) -> String {
        format!("{} --raw {path}", self.manifest(&object.to_string()))
    }

    /// The status of a TokenReview.
    pub(super) async fn review(&self, token: &str, audiences: &[&str]) -> Value {
        let review = json!({"spec": {"token": token, "audiences": audiences}});
        self.post("/apis/authentication.k8s.io/v1/tokenreviews", review).await["status"].take()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_lasts_as_long_as_what_it_is_bound_to() {
    let Some(api) = Api::start().await else { return };
    let run = r#"run p --image=x --overrides={"spec":{"serviceAccountName":"robot"}}"#;
    api.may_not("admin", run, r#"serviceaccount "robot" not found"#).await;
    api.may("admin", "create serviceaccount robot").await;
    api.may("admin", run).await;
    api.may_not("admin", "create token robot --duration=1m", "less than 10 minutes").await;
    let bound = "create token robot --bound-object-kind=Pod --bound-object-name=p";
    let token = api.may("admin", bound).await;
    let me = api.may("nobody", &format!("--token={token} auth whoami")).await;
    assert!(me.contains("system:serviceaccount:default:robot") && me.contains("pod-name"), "{me}");
    let me = api.may("admin", &format!("--token={token} auth whoami")).await;
    assert!(me.contains("kubernetes-admin"), "the certificate comes first: {me}");

    assert_eq!(api.review(&format!("{token}\n"), &[]).await["authenticated"], true);

    let read = async |path: &str| -> Value {
        let text = api.may("nobody", &format!("--token={token} get --raw {path}")).await;
        serde_json::from_str(&text).expect("JSON")
    };
    let parsed = Jwt::parse(&token).expect("a JWT");
    let provider = read("/.well-known/openid-configuration").await;
    let path = provider["jwks_uri"].as_str().and_then(|uri| uri.strip_prefix(parsed.issuer()));
    let keys = read(path.expect("at the issuer")).await;
    let mut claims = parsed.verify(keys["keys"].as_array().expect("keys")).expect("signed").clone();
    claims["exp"] = json!(1_000_000);
    let expired = super::pki(api.folder.path().join("pki")).token_keys.sign(&claims);
    assert!(api.review(&expired, &[]).await["error"].to_string().contains("has expired"));

    let foreign = api.may("admin", "create token robot --audience=vault").await;
    api.may_not("nobody", &format!("--token={foreign} get --raw /api"), "logged in").await;
    assert_eq!(api.review(&foreign, &["vault", "x"]).await["audiences"], json!(["vault"]));

    api.may("admin", "delete pod p").await;
    api.may("admin", run).await;
    assert!(api.review(&token, &[]).await["error"].to_string().contains("invalidated"));
    api.may("admin", "delete serviceaccount robot").await;
    assert_ne!(api.review(&foreign, &["vault"]).await["authenticated"], true);
    api.end().await;
}

/// An open connection in each version of HTTP.
struct Connections {
    http1: http1::SendRequest<Empty<Bytes>>,
    http2: http2::SendRequest<Empty<Bytes>>,
    _drivers: JoinSet<hyper::Result<()>>,
}

impl Connections {
    async fn open(api: &Api) -> Self {
        let pki = super::pki(api.folder.path().join("pki"));
        let mut drivers = JoinSet::new();

        let stream = super::tls::connect_without_certificate(&pki, api.address, "http/1.1").await;
        let (http1, driver) = http1::handshake(TokioIo::new(stream)).await.expect("HTTP/1.1");
        drivers.spawn(driver);

        let stream = super::tls::connect_without_certificate(&pki, api.address, "h2").await;
        let handshake = http2::handshake(TokioExecutor::new(), TokioIo::new(stream));
        let (http2, driver) = handshake.await.expect("HTTP/2");
        drivers.spawn(driver);

        Self { http1, http2, _drivers: drivers }
    }

    /// Gets the ConfigMap `c` on both connections, and returns the status codes.
    async fn get(&mut self, token: &str) -> Vec<u16> {
        let request = |origin: &str| {
            http::Request::get(format!("{origin}/api/v1/namespaces/default/configmaps/c"))
                .header("host", "localhost")
                .header("authorization", format!("Bearer {token}"))
                .body(Empty::<Bytes>::new())
                .expect("a request")
        };
        self.http1.ready().await.expect("the connection is open");
        let responses = [
            self.http1.send_request(request("")).await.expect("HTTP/1.1"),
            self.http2.send_request(request("https://localhost")).await.expect("HTTP/2"),
        ];

        let mut codes = Vec::new();
        for response in responses {
            codes.push(response.status().as_u16());
            response.into_body().collect().await.expect("a body");
        }
        codes
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_role_or_token_is_refused_on_an_open_connection() {
    let Some(api) = Api::start().await else { return };
    let role = "create role r --verb=get --resource=configmaps";
    let binding = "create rolebinding r --role=r --serviceaccount=default:robot";
    for line in ["create configmap c", "create serviceaccount robot", role, binding] {
        api.may("admin", line).await;
    }
    let token = api.may("admin", "create token robot").await;
    let mut connections = Connections::open(&api).await;

    // Each request is judged by its own token.
    let own = token.as_str();
    for (token, code) in [(own, 200), ("wrong", 401), ("jane-token", 403), (own, 200)] {
        assert_eq!(connections.get(token).await, [code; 2]);
    }

    for (revoke, grant) in [("delete role r", role), ("delete rolebinding r", binding)] {
        api.may("admin", revoke).await;
        // Any refusal waits until the server's caches have the newest roles.
        api.may_not("jane", "get configmap c", "forbidden").await;
        assert_eq!(connections.get(&token).await, [403; 2], "{revoke}");
        api.may("admin", grant).await;
        assert_eq!(connections.get(&token).await, [200; 2], "{grant}");
    }

    // A verified token is trusted for a second, which its use must not prolong.
    api.may("admin", "delete serviceaccount robot").await;
    for _ in 0..10 {
        connections.get(&token).await;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert_eq!(connections.get(&token).await, [401; 2]);

    drop(connections);
    api.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn roles_grant_and_nobody_grants_more_than_they_hold() {
    let Some(api) = Api::start().await else { return };
    api.may(
        "admin",
        "create role r --verb=get,list,create,patch --resource=pods,roles,rolebindings",
    )
    .await;
    api.may("admin", "create rolebinding r --role=r --group=dev").await;
    api.may("jane", "get pods").await;
    api.may_not("jane", "get pods -A", "at the cluster scope").await;
    api.may_not("jane", "get pods -n kube-system", "forbidden").await;
    assert!(api.may("jane", "auth can-i --list").await.contains("rolebindings"));
    let question = json!({"spec": {"groups": ["dev"], "resourceAttributes":
        {"verb": "list", "resource": "pods", "namespace": "default"}}});
    let local = "/apis/authorization.k8s.io/v1/namespaces/default/localsubjectaccessreviews";
    let reason = r#"RBAC: allowed by RoleBinding "r/default" of Role "r" to Group "dev""#;
    assert_eq!(
        api.post(local, question).await["status"],
        json!({"allowed": true, "reason": reason})
    );

    let not_held = "RBAC permissions not currently held";
    api.may("jane", "create role less --verb=get --resource=pods").await;
    api.may("jane", "create rolebinding less --role=less --user=ann").await;
    api.may_not("jane", "create role more --verb=get --resource=secrets", not_held).await;
    let widen =
        r#"patch role r --type=json -p [{"op":"add","path":"/rules/0/verbs/-","value":"*"}]"#;
    api.may_not("jane", widen, not_held).await;
    let boss = "create rolebinding boss --clusterrole=cluster-admin --user=ann";
    api.may_not("jane", boss, not_held).await;
    api.may("admin", "create role b --verb=bind --resource=clusterroles").await;
    api.may("admin", "create rolebinding b --role=b --user=jane").await;
    api.may("jane", boss).await;

    // Who may do all in one namespace reaches no other.
    let ann = |path| format!("get --as=ann --raw /api/v1/namespaces/default{path}");
    api.may_not("admin", &ann("/namespaces/kube-system"), "NotFound").await;
    assert!(!api.may("admin", &ann("?watch=1&timeoutSeconds=1")).await.contains("kube-system"));

    // A list of one name is a request for that name.
    api.may("admin", "create role one --verb=list --resource=secrets --resource-name=s").await;
    api.may("admin", "create rolebinding one --role=one --user=jane").await;
    api.may("jane", "get secrets --field-selector=metadata.name=s").await;
    api.may_not("jane", "get secrets --field-selector=metadata.name!=s", "forbidden").await;
    api.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_part_of_another_identity_takes_permission() {
    let Some(api) = Api::start().await else { return };
    api.may_not("jane", "get --raw /api --as=ann", r#"cannot impersonate resource "users""#).await;
    api.may(
        "admin",
        "create clusterrole i --verb=impersonate --resource=users --resource-name=ann",
    )
    .await;
    api.may("admin", "create clusterrolebinding i --clusterrole=i --user=jane").await;
    api.may_not("jane", "get pods --as=ann", r#"User "ann" cannot list"#).await;
    api.may_not("jane", "get --raw /api --as=ann --as-group=system:masters", r#""groups""#).await;
    api.may_not("jane", "get --raw /api --as=ann --as-uid=1", r#""uids""#).await;
    let me = api.may("admin", "auth whoami --as=system:serviceaccount:a:b").await;
    assert!(me.contains("system:serviceaccounts:a system:authenticated"), "{me}");
    api.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_update_or_an_apply_that_creates_takes_the_verb_create() {
    let Some(api) = Api::start().await else { return };
    api.line("create role r --verb=get,update,patch --resource=endpoints").await;
    api.line("create rolebinding r --role=r --user=jane").await;
    let put = "replace --raw /api/v1/namespaces/default/endpoints/a";
    let lines = [("a", put), ("b", "apply --server-side")].map(|(name, how)| {
        let object = json!({"apiVersion": "v1", "kind": "Endpoints", "metadata": {"name": name}});
        api.manifest(&object.to_string()).replacen("create", how, 1)
    });
    for line in &lines {
        api.may_not("jane", line, r#"cannot create resource "endpoints""#).await;
    }
    api.line("create role c --verb=create --resource=endpoints").await;
    api.line("create rolebinding c --role=c --user=jane").await;
    for line in &lines {
        api.may("jane", line).await;
    }
    api.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_role_is_the_sum_of_those_that_it_selects() {
    let Some(api) = Api::start().await else { return };
    let controllers = api.control();
    api.line("create clusterrole part --verb=create --resource=clusterroles").await;
    api.line("label clusterrole part a=b").await;
    api.line("create clusterrole sum --aggregation-rule=a=b").await;
    api.line("create clusterrolebinding sum --clusterrole=sum --user=jane").await;
    api.until("auth can-i create clusterroles --as=jane", "yes").await;
    api.may_not(
        "jane",
        "create clusterrole own --aggregation-rule=c=d",
        "cluster-admin privileges",
    )
    .await;
    drop(controllers);
    api.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_part_of_a_claims_status_takes_its_own_permission() {
    let Some(api) = Api::start().await else { return };
    let claim = "apiVersion: resource.k8s.io/v1\nkind: ResourceClaim\nmetadata: {name: c}\n\
        spec: {devices: {requests: [{name: r, exactly: {deviceClassName: gpu}}]}}";
    api.line(&api.manifest(claim)).await;
    let grant = async |part: &str, verb: &str| {
        let rules = json!([{
            "apiGroups": ["resource.k8s.io"], "verbs": ["get", verb],
            "resources": [format!("resourceclaims/{part}")],
        }]);
        let role = json!({"metadata": {"name": part}, "rules": rules});
        api.post("/apis/rbac.authorization.k8s.io/v1/clusterroles", role).await;
        api.line(&format!("create clusterrolebinding {part} --clusterrole={part} --user=jane"))
            .await;
    };
    let patch = |status: Value| {
        format!("patch resourceclaim c --subresource=status -p {}", json!({"status": status}))
    };
    let allocate = |admin: bool| {
        let result = json!({"request": "r", "driver": "a.b", "pool": "p", "device": "d", "adminAccess": admin});
        patch(json!({"allocation": {"devices": {"results": [result]}}}))
    };
    api.may_not("admin", &allocate(true), "admin access to devices requires").await;
    grant("status", "patch").await;
    let report = patch(json!({"devices": [{"driver": "a.b", "pool": "p", "device": "d"}]}));
    for (line, part, verb) in
        [(allocate(false), "binding", "patch"), (report, "driver", "arbitrary-node:patch")]
    {
        api.may_not("jane", &line, &format!("resourceclaims/{part}")).await;
        grant(part, verb).await;
        api.may("jane", &line).await;
    }
    let release = format!("{} -o jsonpath={{.status.devices}}", patch(json!({"allocation": null})));
    assert_eq!(api.may("jane", &release).await, "");
    api.end().await;
}
