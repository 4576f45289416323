//! The `ServiceAccount` plugin: a pod runs as an account, and finds that account's token mounted.

use std::sync::Arc;

use serde_json::{Value, json};

use super::Attempt;
use crate::token::AUTOMOUNT_SECONDS;
use crate::{Registry, Subresource, generate_name};
use api::defaults::{each, ensure};
use api::kinds::{POD, SERVICE_ACCOUNT, mirror_pod};
use api::validate::error::{list, text};
use api::{Key, Object, Status};

const DEFAULT: &str = "default";
const VOLUME_PREFIX: &str = "kube-api-access-";
const MOUNT_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// On an account: its pods may use only the Secrets that it lists.
const ENFORCE: &str = "kubernetes.io/enforce-mountable-secrets";

impl Registry {
    /// Gives a new pod its account's token mount and image pull Secrets. A mirror pod gets none.
    pub(super) async fn apply_account(&self, pod: &mut Object) -> Result<(), Status> {
        if mirror_pod::is_mirror(pod) {
            return check_mirror(pod).map_err(|why| Status::forbidden(&POD, pod.name(), why));
        }
        let account = self.account_of(pod).await?;
        pod.set("/spec/serviceAccountName", account.name());
        pod.set("/spec/serviceAccount", account.name());
        let own = pod.get("/spec/automountServiceAccountToken").and_then(Value::as_bool);
        if own.or_else(|| account.get("/automountServiceAccountToken")?.as_bool()) != Some(false) {
            mount_token(pod);
        }
        let secrets = account.items("/imagePullSecrets");
        if pod.items("/spec/imagePullSecrets").is_empty() && !secrets.is_empty() {
            pod.set("/spec/imagePullSecrets", secrets);
        }
        check_secrets(pod, &account).map_err(|why| Status::forbidden(&POD, pod.name(), &why))
    }

    /// Containers that are added later keep to the account's Secrets too.
    pub(super) async fn check_ephemeral_secrets(
        &self,
        attempt: &Attempt<'_>,
    ) -> Result<(), Status> {
        if attempt.part != Subresource::EphemeralContainers {
            return Ok(());
        }
        let pod = attempt.object();
        let mut added = Object::new(&POD, &attempt.object().key());
        added.copy(pod, "/spec/ephemeralContainers");
        let account = Box::pin(self.account_of(pod)).await?;
        check_secrets(&added, &account).map_err(|why| attempt.forbidden(&why))
    }

    async fn account_of(&self, pod: &Object) -> Result<Arc<Object>, Status> {
        let name = pod.text("/spec/serviceAccountName").filter(|name| !name.is_empty());
        let key = Key::namespaced(pod.namespace().unwrap_or_default(), name.unwrap_or(DEFAULT));
        match self.lookup(&SERVICE_ACCOUNT, &key).await {
            Ok(account) => Ok(account),
            Err(status) if !status.is_not_found() => Err(status),
            // A controller is about to create the default account. The kubelet waits for it, so the
            // writer need not.
            Err(_) if key.name == DEFAULT => Ok(Arc::new(Object::new(&SERVICE_ACCOUNT, &key))),
            Err(_) => {
                let name = &key.name;
                let why = format!(
                    "error looking up service account {key}: serviceaccount {name:?} not found"
                );
                Err(Status::forbidden(&POD, pod.name(), &why))
            }
        }
    }
}

fn check_mirror(pod: &Object) -> Result<(), &'static str> {
    let volumes = pod.items("/spec/volumes").iter();
    let mut projections = volumes.flat_map(|volume| list(&volume["projected"]["sources"]));
    if pod.text("/spec/serviceAccountName").is_some_and(|name| !name.is_empty()) {
        Err("a mirror pod may not reference service accounts")
    } else if mirror_pod::uses_secrets(pod) {
        Err("a mirror pod may not reference secrets")
    } else if projections.any(|projection| !projection["serviceAccountToken"].is_null()) {
        Err("a mirror pod may not use ServiceAccountToken volume projections")
    } else {
        Ok(())
    }
}

fn mount_token(pod: &mut Object) {
    let mut volumes = pod.items("/spec/volumes").to_vec();
    let present =
        volumes.iter().map(|volume| text(volume, "name")).find(|n| n.starts_with(VOLUME_PREFIX));
    let name = present.map_or_else(|| generate_name(VOLUME_PREFIX), str::to_owned);

    let mut needed = false;
    for field in ["initContainers", "containers"] {
        for container in each(ensure(pod.content_mut(), "spec"), field) {
            let mut mounts = container.get("volumeMounts").map(list).unwrap_or_default().to_vec();
            if !mounts.iter().any(|mount| mount["mountPath"] == MOUNT_PATH) {
                mounts.push(json!({"name": name, "readOnly": true, "mountPath": MOUNT_PATH}));
                container.insert("volumeMounts".to_owned(), mounts.into());
                needed = true;
            }
        }
    }

    if needed && present.is_none() {
        let namespace = json!({"apiVersion": "v1", "fieldPath": "metadata.namespace"});
        volumes.push(json!({"name": name, "projected": {"defaultMode": 0o644, "sources": [
            {"serviceAccountToken": {"path": "token", "expirationSeconds": AUTOMOUNT_SECONDS}},
            {"configMap": {"name": "kube-root-ca.crt", "items": [{"key": "ca.crt", "path": "ca.crt"}]}},
            {"downwardAPI": {"items": [{"path": "namespace", "fieldRef": namespace}]}},
        ]}}));
        pod.set("/spec/volumes", volumes);
    }
}

fn check_secrets(pod: &Object, account: &Object) -> Result<(), String> {
    if !matches!(account.annotation(ENFORCE), Some("1" | "t" | "T" | "true" | "True" | "TRUE")) {
        return Ok(());
    }

    let check = |what: &str, location: String, name: &Value| {
        let listed =
            account.items(&format!("/{what}s")).iter().any(|reference| reference["name"] == *name);
        if name.is_null() || listed {
            return Ok(());
        }
        Err(format!(
            "{location}={name} is not allowed because service account {} does not reference that {what}",
            account.name()
        ))
    };
    let secret =
        |location: &str, name| check("secret", format!("{location} secret.secretName"), name);

    for volume in pod.items("/spec/volumes") {
        secret("volume with", &volume["secret"]["secretName"])?;
    }

    for (field, noun) in [
        ("/spec/initContainers", "init container"),
        ("/spec/containers", "container"),
        ("/spec/ephemeralContainers", "ephemeral container"),
    ] {
        for container in pod.items(field) {
            let who = format!("{noun} {} with", text(container, "name"));
            for variable in list(&container["env"]) {
                let location = format!("{who} envVar {} referencing", text(variable, "name"));
                secret(&location, &variable["valueFrom"]["secretKeyRef"]["name"])?;
            }
            for source in list(&container["envFrom"]) {
                secret(&format!("{who} envFrom referencing"), &source["secretRef"]["name"])?;
            }
        }
    }

    for (nth, one) in pod.items("/spec/imagePullSecrets").iter().enumerate() {
        check("imagePullSecret", format!("imagePullSecrets[{nth}].name"), &one["name"])?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(value: Value) -> Object {
        Object::from_value(value).expect("an object")
    }

    #[test]
    fn the_token_is_mounted_once_and_never_over_a_mount_of_the_pod() {
        let own = json!({"volumeMounts": [{"name": "own", "mountPath": MOUNT_PATH}]});
        let mut pod = object(json!({"spec": {"initContainers": [{}], "containers": [own]}}));
        mount_token(&mut pod);
        mount_token(&mut pod);
        assert_eq!(pod.items("/spec/volumes").len(), 1);
        assert_eq!(pod.items("/spec/initContainers/0/volumeMounts").len(), 1);
        assert_eq!(pod.get("/spec/containers/0"), Some(&own));
    }

    #[test]
    fn an_account_can_limit_the_secrets_of_its_pods() {
        let account = object(json!({
            "metadata": {"name": "a", "annotations": {ENFORCE: "true"}}, "secrets": [{"name": "ok"}],
        }));
        let pod =
            |name| object(json!({"spec": {"volumes": [{"secret": {"secretName": name}}, {}]}}));
        assert_eq!(check_secrets(&pod("ok"), &account), Ok(()));
        let refused = check_secrets(&pod("other"), &account).expect_err("not listed");
        assert!(refused.starts_with("volume with secret.secretName=\"other\" is not"), "{refused}");
    }
}
