//! CEL: admission policies, and the validation rules of custom resources.

use serde_json::{Value, json};

use super::{Api, WEB};

impl Api {
    /// Sets the one policy, `p`, which denies all operations on a resource by an expression.
    pub(super) async fn policy(&self, resource: &str, expression: &str, more: Value) {
        let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["*"], "resources": [resource]});
        let mut spec = json!({"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": expression}]});
        json_patch::merge(&mut spec, &more);
        let head = "apiVersion: admissionregistration.k8s.io/v1\nmetadata: {name: p}";
        let both = format!(
            "{head}\nkind: ValidatingAdmissionPolicy\nspec: {spec}\n---\n{head}\n\
             kind: ValidatingAdmissionPolicyBinding\nspec: {{policyName: p, validationActions: [Deny]}}"
        );
        self.apply(&["--validate=false"], &both).await.succeeded();
    }
}

const ONLY_WARN: &str =
    r#"patch validatingadmissionpolicybinding p -p {"spec":{"validationActions":["Warn"]}}"#;

const POLICIES: &str = r#"
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: few}
spec:
  paramKind: {apiVersion: v1, kind: ConfigMap}
  matchConstraints:
    resourceRules: [{apiGroups: [apps], apiVersions: [v1], operations: [CREATE, UPDATE], resources: [deployments]}]
  variables: [{name: max, expression: int(params.data.max)}, {name: unused, expression: 1 / 0}]
  validations:
  - expression: authorizer.requestResource.check('delete').allowed()
  - expression: "!authorizer.serviceAccount('a', 'b').group('').resource('pods').check('get').allowed()"
  - expression: object.spec.replicas <= variables.max
    messageExpression: "'at most %d in %s'.format([variables.max, namespaceObject.metadata.name])"
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: few}
spec: {policyName: few, validationActions: [Deny], paramRef: {name: limits, parameterNotFoundAction: Deny}}
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicy
metadata: {name: more}
spec:
  reinvocationPolicy: Never
  matchConstraints:
    resourceRules: [{apiGroups: [apps], apiVersions: [v1], operations: [CREATE], resources: [deployments]}]
  mutations:
  - patchType: ApplyConfiguration
    applyConfiguration: {expression: "Object{spec: Object.spec{replicas: object.spec.replicas + 1}}"}
  - patchType: JSONPatch
    jsonPatch:
      expression: "[JSONPatch{op: 'add', path: '/metadata/labels/was', value: string(object.spec.replicas)}]"
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicyBinding
metadata: {name: more}
spec: {policyName: more}
"#;

#[tokio::test(flavor = "multi_thread")]
async fn policies_mutate_deny_and_warn() {
    let Some(api) = Api::start().await else { return };
    api.apply(&[], &POLICIES.replace("<= variables.max", "<= variables.min"))
        .await
        .failed("undefined field 'min'");
    api.apply(&[], POLICIES).await.succeeded();
    api.apply(&[], WEB).await.failed("no params found for policy binding");
    api.line("create configmap limits --from-literal=max=3").await;
    api.apply(&[], WEB)
        .await
        .failed("'few' with binding 'few' denied request: at most 3 in default");
    api.apply(&[], &POLICIES.replace("[Deny]", "[Warn]")).await.succeeded();
    let said = api.apply(&[], WEB).await;
    assert!(said.ok && said.err.contains("Warning: Validation failed"), "{}", said.err);
    assert_eq!(
        api.line("get deployment/web -o jsonpath={.spec.replicas},{..labels.was}").await,
        "4,4"
    );

    // Messages show parameters, so only who may read them may name them.
    api.line("create clusterrole p --verb=* --resource=validatingadmissionpolicies").await;
    api.line("create clusterrolebinding p --clusterrole=p --user=jane").await;
    let secrets = r#"{"spec":{"paramKind":{"kind":"Secret"}}}"#;
    let said =
        api.as_user("jane", &["patch", "validatingadmissionpolicy/few", "-p", secrets]).await;
    said.failed("must have \"get\" permission");
    api.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn policies_see_subresources_as_they_are_asked_for() {
    const CORE: &str = "/api/v1/namespaces/default";
    let Some(api) = Api::start().await else { return };
    api.line("run p --image=x").await;
    let get = |part| format!("get --raw {CORE}/pods/p/{part}");
    let sent = json!({"metadata": {"name": "p"}, "target": {"name": "n1"}});
    for (resource, expression, line) in [
        ("pods/portforward", "!(22 in object.ports)", get("portforward?ports=80,22")),
        ("pods/proxy", "object.path != '/admin'", get("proxy/%61dmin")),
        ("bindings", "object.target.name != 'n1'", api.posting(&format!("{CORE}/bindings"), &sent)),
    ] {
        api.policy(resource, expression, json!({})).await;
        api.may_not("admin", &line, "failed expression").await;
    }
    let unlabelled = json!({"matchExpressions": [{"key": "a", "operator": "DoesNotExist"}]});
    let select = |field: &str| json!({"matchConstraints": {field: unlabelled}});
    api.policy("namespaces/status", "false", select("namespaceSelector")).await;
    let label =
        r#"patch namespace default --subresource=status -p {"metadata":{"labels":{"a":"b"}}}"#;
    api.may_not("admin", label, "failed expression").await;

    // A connection has no labels, and an eviction is neither an update nor a deletion.
    api.policy("pods/*", "request.operation == 'CREATE'", select("objectSelector")).await;
    api.may_not("admin", &get("exec"), "does not have a host assigned").await;
    api.may_not("admin", "delete pod p", "failed expression").await;
    api.line(&api.posting(&format!("{CORE}/pods/p/eviction"), &sent)).await;
    api.policy("pods/exec", "false", json!({})).await;
    api.line(ONLY_WARN).await;
    api.may_not("admin", &get("exec"), "Warning: Validation failed").await;
    api.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_policy_that_cannot_be_evaluated_refuses() {
    let Some(api) = Api::start().await else { return };
    let create = "create secret generic s";
    api.policy("secrets", "true", json!({"paramKind": {"apiVersion": "a.b/v1", "kind": "C"}}))
        .await;
    api.may_not("admin", create, "failed to find resource referenced by paramKind").await;
    let annotation = json!({"key": "k", "valueExpression": "string(object.data.absent)"});
    api.policy("secrets", "true", json!({"auditAnnotations": [annotation]})).await;
    api.line(ONLY_WARN).await;
    api.may_not("admin", create, "resulted in error").await;
    api.apply(&[], &POLICIES.replace("replicas + 1", "replicas / 0")).await.succeeded();
    api.may_not("admin", "create deployment d --image=x", "deployment: policy 'more' with binding")
        .await;
    api.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_match_condition_has_no_namespace_and_types_the_object_for_later_policies() {
    let Some(api) = Api::start().await else { return };
    let mutating = POLICIES.splitn(3, "---").last().expect("the mutating policy and its binding");
    let earlier = |condition: &str| {
        let more = format!("Never\n  matchConditions: [{{name: a, expression: '{condition}'}}]");
        mutating.replace("more", "earlier").replace("Never", &more)
    };
    api.apply(&[], &earlier("namespaceObject == null")).await.failed("is always null");

    let compares = mutating.replace("string(object.spec.replicas)", "string(object.spec == 1)");
    api.apply(&[], &compares).await.succeeded();
    api.line("create deployment a --image=x").await;
    api.apply(&[], &earlier("false")).await.succeeded();
    api.may_not("admin", "create deployment b --image=x", "no such overload").await;
    api.end().await;
}

const RANGES: &str = r#"
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: ranges.example.com}
spec:
  group: example.com
  scope: Cluster
  names: {plural: ranges, kind: Range}
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        properties:
          spec:
            type: array
            x-kubernetes-list-type: map
            x-kubernetes-list-map-keys: [name]
            items:
              type: object
              required: [name]
              x-kubernetes-validations: [{rule: self.min <= self.max, fieldPath: .max}]
              properties:
                name: {type: string}
                max: {type: integer}
                min: {type: integer, x-kubernetes-validations: [{rule: self >= oldSelf, message: only grows}]}
"#;

#[tokio::test(flavor = "multi_thread")]
async fn rules_hold_for_values_and_for_changes() {
    let Some(api) = Api::start().await else { return };
    api.apply(&[], &RANGES.replace("self.max", "self.top")).await.failed("undefined field 'top'");
    api.apply(&[], RANGES).await.succeeded();
    api.line("wait --for=condition=Established crd/ranges.example.com").await;
    let range = async |items: &str| {
        api.apply(
            &[],
            &format!(
                "apiVersion: example.com/v1\nkind: Range\nmetadata: {{name: r}}\nspec: [{items}]"
            ),
        )
        .await
    };
    range("{name: a, min: 2, max: 1}")
        .await
        .failed("spec[0].max: Invalid value: failed rule: self.min <= self.max");
    range("{name: a, min: 2, max: 2}").await.succeeded();
    range("{name: b, min: 0, max: 1}, {name: a, min: 1, max: 2}")
        .await
        .failed("invalid: spec[1].min: Invalid value: 1: only grows");

    // A stricter rule spares what stays as it is.
    let stricter = RANGES.replace("<=", "<").replace("kind: Range", "kind: Range, shortNames: [r]");
    api.apply(&[], &stricter).await.succeeded();
    api.line("wait --for=jsonpath={.status.acceptedNames.shortNames[0]}=r crd/ranges.example.com")
        .await;
    let spared = range("{name: a, min: 2, max: 2}, {name: b, min: 0, max: 1}").await;
    spared.succeeded();
    assert!(spared.err.contains("Warning: spec[0].max: Invalid value: failed"), "{}", spared.err);
    range("{name: a, min: 3, max: 3}").await.failed("failed rule");
    api.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_policy_knows_controllers_by_their_service_accounts() {
    let Some(api) = Api::start().await else { return };
    let only = "request.userInfo.username == 'system:serviceaccount:kube-system:replicaset-controller' \
                && 'system:serviceaccounts:kube-system' in request.userInfo.groups";
    api.policy("pods", only, json!({})).await;
    api.may_not("admin", "run p --image=i", "denied request").await;
    let controllers = api.control();
    api.line("create deployment d --image=i").await;
    api.until("get pods -o jsonpath={..managedFields[0].manager}", "kube-controller-manager").await;
    drop(controllers);
    api.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_policy_can_forbid_external_addresses() {
    let Some(api) = Api::start().await else { return };
    api.policy("services", "!has(object.spec.externalIPs)", json!({})).await;
    api.line("create service clusterip s --tcp=80").await;
    let claim = r#"patch service s -p {"spec":{"externalIPs":["192.0.2.1"]}}"#;
    api.may_not("admin", claim, "denied request").await;
    api.end().await;
}
