//! API Priority and Fairness. A webhook that never answers keeps requests in their seats.

use pki::Pki;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;

use super::hook::Hook;
use super::limits::SILENT_WEBHOOK;
use super::{Api, PATIENCE, pki, tls};

const SCHEMAS: &str = "/apis/flowcontrol.apiserver.k8s.io/v1/flowschemas";
const LEVELS: &str = "/apis/flowcontrol.apiserver.k8s.io/v1/prioritylevelconfigurations";
const DUMP: &str = "/debug/api_priority_and_fairness/dump";
const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const ADMIN: &str = "";
const JANE: &str = "Impersonate-User: jane\r\n";
const NODE: &str = "Impersonate-User: system:node:n\r\nImpersonate-Group: system:nodes\r\n";
const SCHEDULER: &str = "Impersonate-User: system:kube-scheduler\r\n";
/// More than start without pacing.
const EXEMPT_FLOOD: usize = 70;

const JANES_SCHEMA: &str = "
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: FlowSchema
metadata: {name: jane}
spec:
  priorityLevelConfiguration: {name: small}
  rules:
  - subjects: [{kind: User, user: {name: jane}}]
    resourceRules: [{verbs: ['*'], apiGroups: ['*'], resources: ['*'], namespaces: ['*']}]
    nonResourceRules: [{verbs: ['*'], nonResourceURLs: ['*']}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: jane}
roleRef: {kind: ClusterRole, name: cluster-admin}
subjects: [{kind: User, name: jane}]
";

struct Client<'a>(&'a Api, Pki);

impl Client<'_> {
    /// Sends a request whose answer must have this code.
    async fn send(&self, user: &str, method: &str, path: &str, body: &Value, code: u16) -> String {
        let media = if method == "PATCH" { "merge-patch+json" } else { "json" };
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let rest = format!("{user}Content-Type: application/{media}\r\n\r\n{body}");
        let answer = tls::ask(&self.1, self.0.address, method, path, &rest).await;
        assert!(answer.starts_with(&format!("HTTP/1.1 {code} ")), "{method} {path}: {answer}");
        answer
    }

    /// Waits until the page at `path` has `words`, if spaces are ignored.
    async fn until(&self, path: &str, words: &str) -> String {
        let deadline = tokio::time::Instant::now() + PATIENCE;
        loop {
            let page = tls::ask(&self.1, self.0.address, "GET", path, "\r\n").await;
            if page.replace(' ', "").contains(words) {
                return page;
            }
            assert!(tokio::time::Instant::now() < deadline, "no {words} in {page}");
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    }

    /// Begins requests, which last until the result is dropped.
    async fn hold(
        &self,
        count: usize,
        user: &str,
        line: &str,
        body: &str,
    ) -> Vec<impl Sized + use<>> {
        let (mut held, bytes) = (Vec::new(), body.len());
        let request =
            format!("{line} HTTP/1.1\r\nHost: x\r\n{user}Content-Length: {bytes}\r\n\r\n{body}");
        for _ in 0..count {
            let mut connection = tls::connect(&self.1, self.0.address).await;
            connection.write_all(request.as_bytes()).await.expect("sent");
            connection.flush().await.expect("sent");
            held.push(connection);
        }
        held
    }

    async fn assert_classified(&self, answer: &str, schema: &str, level: &str) {
        for (kind, all, name) in [("flowschema", SCHEMAS, schema), ("prioritylevel", LEVELS, level)]
        {
            let header = format!("x-kubernetes-pf-{kind}-uid: ");
            let uid = answer.lines().find_map(|line| line.strip_prefix(&header)).expect(&header);
            let object = self.send(ADMIN, "GET", &format!("{all}/{name}"), &Value::Null, 200).await;
            assert!(object.contains(&format!(r#""uid":"{uid}""#)), "not {name}: {answer}");
        }
    }

    /// Gives Jane's schema its level: three seats, and room for one request to wait.
    async fn add_small_level(&self) {
        let schema = format!("{SCHEMAS}/jane");
        self.until(&schema, "butthereisnosuchobject").await;
        let dangling = self.send(JANE, "GET", "/api/v1/nodes", &Value::Null, 403).await;
        self.assert_classified(&dangling, "global-default", "global-default").await;
        let queuing = json!({"queues": 1, "handSize": 1, "queueLengthLimit": 1});
        let spec = json!({"type": "Limited", "limited": {
            "nominalConcurrencyShares": 1,
            "borrowingLimitPercent": 0,
            "limitResponse": {"type": "Queue", "queuing": queuing},
        }});
        let level = json!({"metadata": {"name": "small"}, "spec": spec});
        self.send(ADMIN, "POST", LEVELS, &level, 201).await;
        self.until(&schema, "anditexists").await;
        let mandatory = format!("{LEVELS}/catch-all");
        let refused = self.send(ADMIN, "PATCH", &mandatory, &json!({"spec": spec}), 422).await;
        assert!(refused.contains("must equal the fixed value"), "{refused}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_saturated_level_holds_back_no_lease_and_no_election() {
    let Some(api) = Api::start().await else { return };
    let hook = Hook::start(|_, _| Value::Null, None).await;
    let objects = format!("{}---{JANES_SCHEMA}", hook.fill(SILENT_WEBHOOK));
    api.apply(&["--validate=false"], &objects).await.succeeded();
    let client = Client(&api, pki(api.folder.path().join("pki")));
    client.add_small_level().await;

    // The columns: active queues, idle, quiescing, waiting, executing, dispatched, rejected.
    let levels = format!("{DUMP}_priority_levels");
    let watches = client.hold(3, JANE, &format!("GET {SECRETS}?watch=1"), "").await;
    client.until(&levels, "small,0,true,false,0,0,3,0").await;
    let (create, secret) = (format!("POST {SECRETS}"), r#"{"metadata":{"name":"s"}}"#);
    let flood = client.hold(EXEMPT_FLOOD, ADMIN, &create, secret).await;
    let seated = client.hold(3, JANE, &create, secret).await;
    client.until(&levels, "small,0,false,false,0,3,6,0").await;
    client.send(JANE, "GET", &format!("{SECRETS}?timeout=200ms"), &Value::Null, 429).await;

    for (user, namespace, name, schema, level) in [
        (NODE, "kube-node-lease", "n", "system-node-high", "node-high"),
        (SCHEDULER, "kube-system", "kube-scheduler", "system-leader-election", "leader-election"),
    ] {
        let path = format!("/apis/coordination.k8s.io/v1/namespaces/{namespace}/leases/{name}");
        let answer =
            client.send(user, "PUT", &path, &json!({"metadata": {"name": name}}), 201).await;
        client.assert_classified(&answer, schema, level).await;
    }

    let overflow = async {
        client.until(&format!("{DUMP}_queues"), "small,0,1,3,3,").await;
        let details = format!("{DUMP}_requests?includeRequestDetails=1");
        client.until(&details, &format!("jane,list,{SECRETS},default,,v1,secrets,")).await;
        let refused = client.send(JANE, "GET", SECRETS, &Value::Null, 429).await;
        drop(seated);
        refused
    };
    let (_, refused) = tokio::join!(client.send(JANE, "GET", SECRETS, &Value::Null, 200), overflow);
    assert!(refused.contains("retry-after: 1\r\n"), "{refused}");
    client.assert_classified(&refused, "jane", "small").await;
    let version = client.send(JANE, "GET", "/version", &Value::Null, 200).await;
    client.assert_classified(&version, "jane", "small").await;
    for reason in ["queue-full", "time-out"] {
        let labels = format!(r#"flow_schema="jane",priority_level="small",reason="{reason}""#);
        client
            .until("/metrics", &format!("flowcontrol_rejected_requests_total{{{labels}}}1"))
            .await;
    }
    drop((watches, flood));
    api.end().await;
}
