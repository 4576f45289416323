//! Server-side apply, as kubectl does it.

use super::{Api, Said, WEB};

const MANAGERS: &str =
    "jsonpath={range .metadata.managedFields[*]}{.manager}/{.operation}/{.subresource} {end}";

impl Api {
    /// Runs a command without spaces in its words, which must succeed.
    pub(super) async fn line(&self, line: &str) -> String {
        self.do_(&line.split(' ').collect::<Vec<_>>()).await
    }

    pub(super) async fn apply(&self, flags: &[&str], document: &str) -> Said {
        self.feed(&[&["apply", "--server-side", "-f", "-"], flags].concat(), document).await
    }
}

impl Said {
    #[track_caller]
    pub(super) fn succeeded(&self) {
        assert!(self.ok, "{}", self.err);
    }

    #[track_caller]
    pub(super) fn failed(&self, with: &str) {
        assert!(!self.ok && self.err.contains(with), "{}{}", self.out, self.err);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn apply_creates_conflicts_and_prunes() {
    let Some(api) = Api::start().await else { return };
    api.apply(&[], WEB).await.succeeded();
    let revisions =
        "get deployment/web service/web -o jsonpath={.items[*].metadata.resourceVersion}";
    let before = api.line(revisions).await;
    api.apply(&[], WEB).await.succeeded();
    assert_eq!(api.line(revisions).await, before);

    api.line("scale deployment web --replicas=5").await;
    let managers = api.do_(&["get", "deployment/web", "-o", MANAGERS]).await;
    assert_eq!(managers, "kubectl/Apply/ kubectl/Update/scale ");
    api.apply(&[], WEB).await.failed(
        "Apply failed with 1 conflict: conflict with \"kubectl\" with subresource \"scale\" using \
         apps/v1: .spec.replicas",
    );
    api.apply(&["--force-conflicts"], WEB).await.succeeded();
    let replicas = "get deployment/web -o jsonpath={.spec.replicas}";
    assert_eq!(api.line(replicas).await, "3");
    api.apply(&[], &WEB.replace("  replicas: 3\n", "")).await.succeeded();
    assert_eq!(api.line(replicas).await, "1");
    let odd = WEB.replace("replicas", "replicaz");
    api.apply(&[], &odd).await.failed(".spec.replicaz: field not declared in schema");

    let status = "{apiVersion: apps/v1, kind: Deployment, metadata: {name: web}, \
                  spec: {replicas: 9}, status: {replicas: 2}}";
    let flags = ["--subresource=status", "--field-manager=operator"];
    api.apply(&flags, &format!("---\n{status}")).await.succeeded();
    assert_eq!(api.line(&format!("{replicas},{{.status.replicas}}")).await, "1,2");
    api.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn client_side_apply_is_taken_over_and_goes_on() {
    let Some(api) = Api::start().await else { return };
    let map =
        |data| format!("apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: m}}\ndata: {data}");
    let data = "get configmap/m -o jsonpath={.data}";
    api.feed(&["apply", "-f", "-"], &map("{a: one, b: two}")).await.succeeded();
    let next = map("{a: three, c: four}");
    api.apply(&["--field-manager=other"], &next).await.failed("kubectl-client-side-apply");
    api.apply(&[], &next).await.succeeded();
    assert_eq!(api.line(data).await, r#"{"a":"three","c":"four"}"#);
    api.feed(&["apply", "-f", "-"], &map("{a: five}")).await.succeeded();
    assert_eq!(api.line(data).await, r#"{"a":"five"}"#);

    // Without managers it is as an earlier release stored it: updates record none.
    api.line(r#"patch configmap/m --type=merge -p {"metadata":{"managedFields":[{}]}}"#).await;
    api.line("label configmap/m a=b").await;
    assert_eq!(api.do_(&["get", "configmap/m", "-o", MANAGERS]).await, "");
    api.apply(&["--field-manager=other"], &next).await.failed("\"before-first-apply\" using v1");
    api.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_list_conflicts_with_the_items_of_another_manager() {
    let Some(api) = Api::start().await else { return };
    let account = |secrets| {
        format!(
            "apiVersion: v1\nkind: ServiceAccount\nmetadata: {{name: a}}\nimagePullSecrets: {secrets}"
        )
    };
    api.apply(&["--field-manager=first"], &account("[{name: s}]")).await.succeeded();
    api.apply(&[], &account("[]")).await.failed("conflict with \"first\": .imagePullSecrets");
    api.end().await;
}
