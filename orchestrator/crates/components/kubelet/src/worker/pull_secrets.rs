//! The registry credentials with which a pod may pull and use images.

use k8s_openapi::api::core::v1::{LocalObjectReference, Secret, ServiceAccount};

use super::ManagedPod;
use crate::pod::static_pod::is_static;
use api::kinds::{SECRET, SERVICE_ACCOUNT};
use controller_runtime::Severity;
use images::registry::Keyring;
use images::{Image, Login, Reference};

/// Whether the pod could have pulled the image itself: an image pulled with one pod's Secret is
/// not available to pods without it.
pub(super) async fn may_use(pod: &ManagedPod, reference: &Reference, image: &Image) -> bool {
    if image.private.is_empty() || pod.shared().config.pods.never_verify_images {
        return true;
    }
    let logins = logins(pod, reference).await;
    logins.iter().any(|login| image.private.contains(&login.credential.fingerprint()))
}

/// The registry credentials to try: the pod's pull secrets, then the node's.
pub(super) async fn logins(pod: &ManagedPod, image: &Reference) -> Vec<Login> {
    let mut keyring = Keyring::default();
    let mut missing = Vec::new();
    for name in pull_secrets(pod).await {
        if let Err(error) = add_secret(pod, &mut keyring, &name).await {
            logging::info!(pod = %pod.key(), secret = name, error, "cannot use a pull secret");
            missing.push(name);
        }
    }
    if !missing.is_empty() {
        let text = format!(
            "Unable to retrieve some image pull secrets ({}); attempting to pull the image may \
                 not succeed.",
            missing.join(", ")
        );
        pod.event(Severity::Warning, "FailedToRetrieveImagePullSecret", text);
    }

    let node = Keyring::of_user().unwrap_or_else(|error| {
        logging::warn!(error, "the node's own credentials cannot be read");
        Keyring::default()
    });
    let login = |private| move |credential| Login { credential, private };
    let own = keyring.lookup(image).into_iter().map(login(true));
    own.chain(node.lookup(image).into_iter().map(login(false))).collect()
}

/// The pod's pull secrets, or those of its service account.
async fn pull_secrets(pod: &ManagedPod) -> Vec<String> {
    let names = |list: Option<Vec<LocalObjectReference>>| -> Vec<String> {
        let names = list.unwrap_or_default().into_iter().map(|secret| secret.name);
        names.filter(|name| !name.is_empty()).collect()
    };
    let own = names(pod.spec().image_pull_secrets.clone());
    // A static pod has no service account.
    if !own.is_empty() || is_static(pod.object()) {
        return own;
    }

    let account = pod.spec().service_account_name.as_deref();
    let key = pod.namespaced_key(account.unwrap_or("default"));
    match pod.last_known().get(&SERVICE_ACCOUNT, &key).await {
        Ok(object) => names(
            object.typed::<ServiceAccount>().ok().and_then(|account| account.image_pull_secrets),
        ),
        Err(_) => Vec::new(),
    }
}

async fn add_secret(pod: &ManagedPod, keyring: &mut Keyring, name: &str) -> Result<(), String> {
    let object = pod.last_known().get(&SECRET, &pod.namespaced_key(name)).await;
    let object = object.map_err(|error| error.to_string())?;
    let secret: Secret = object.typed().map_err(|error| error.to_string())?;

    let data = secret.data.unwrap_or_default();
    match secret.type_.as_deref() {
        Some("kubernetes.io/dockerconfigjson") => {
            keyring.add_config(&data.get(".dockerconfigjson").ok_or("it has no Docker config")?.0)
        }
        Some("kubernetes.io/dockercfg") => {
            keyring.add_old_config(&data.get(".dockercfg").ok_or("it has no Docker config")?.0)
        }
        other => Err(format!("its type {:?} is not for registries", other.unwrap_or_default())),
    }
}
