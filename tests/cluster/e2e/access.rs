//! What a pod finds mounted is enough to use the API, with the permissions of its account.

use tests::cluster::Cluster;
use tests::process::eventually;
use tests::world::{run, text};

#[test]
fn a_pod_uses_the_api_as_its_service_account() {
    if !tests::root("access::a_pod_uses_the_api_as_its_service_account") {
        return;
    }
    let mut cluster = Cluster::up("access");
    cluster.kubectl("create serviceaccount robot");
    // `view` has no rules of its own: they are aggregated.
    cluster.kubectl("create rolebinding robot --clusterrole=view --serviceaccount=default:robot");
    let spec = serde_json::json!({"spec": {
        "serviceAccountName": "robot",
        "securityContext": {"runAsUser": 1000},
        "volumes": [
            // This one is linked statically.
            {"name": "tool", "hostPath": {"path": tests::tools::required("kubectl-1.29")}},
            {"name": "trust", "projected": {"sources": [
                {"clusterTrustBundle": {"name": "roots", "optional": true, "path": "ca"}},
            ]}},
        ],
        "containers": [{
            "name": "p", "image": "testbox:v1", "args": ["sleep", "600"],
            "volumeMounts": [
                {"name": "tool", "mountPath": "/kubectl", "readOnly": true},
                {"name": "trust", "mountPath": "/trust"},
            ],
        }],
    }});
    run(cluster.kubectl_command("run p --image=testbox:v1 --overrides").arg(spec.to_string()));
    cluster.kubectl("wait pod/p --for=condition=Ready --timeout=60s");
    let inside = |args: &str| text(&cluster.try_kubectl(&format!("exec p -- /kubectl {args}")));
    let refused = inside("get secrets");
    assert!(refused.contains(r#""system:serviceaccount:default:robot" cannot list"#), "{refused}");
    eventually("the pod lists pods", || inside("get pods -o name").contains("pod/p").then_some(()));
    eventually("and their metrics", || {
        inside("get pods.metrics.k8s.io -o name").contains("metrics.k8s.io/p").then_some(())
    });

    let file = cluster.dir().join("secret.yaml");
    let secret = "apiVersion: v1\nkind: Secret\ntype: kubernetes.io/service-account-token\n\
        metadata: {name: s, annotations: {kubernetes.io/service-account.name: robot}}";
    std::fs::write(&file, secret).expect("writes");
    cluster.kubectl(&format!("create -f {}", file.display()));
    cluster.kubectl("wait secret/s --for=jsonpath={.data.token} --timeout=60s");
    let token = cluster.kubectl("get secret s -o go-template={{.data.token|base64decode}}");
    let me = inside(&format!("auth whoami --token={}", token.trim()));
    assert!(me.contains("default:robot") && !me.contains("pod-name"), "{me}");

    let bundle = serde_json::json!({
        "apiVersion": "certificates.k8s.io/v1", "kind": "ClusterTrustBundle",
        "metadata": {"name": "roots"},
        "spec": {"trustBundle": cluster.json("configmap kube-root-ca.crt")["data"]["ca.crt"]},
    });
    std::fs::write(&file, bundle.to_string()).expect("writes");
    cluster.kubectl(&format!("create -f {}", file.display()));
    let trusting = format!(
        "auth whoami --certificate-authority=/trust/ca -s https://kubernetes --token={token}"
    );
    eventually("the bundle arrives", || inside(&trusting).contains("default:robot").then_some(()));

    cluster.kubectl("delete serviceaccount robot");
    cluster.eventually_items("secrets", "the token goes with its account", <[_]>::is_empty);
    eventually("the pod is locked out", || {
        inside("get --raw /api").contains("logged in").then_some(())
    });
    cluster.purge();
}
