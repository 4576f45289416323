//! Static pods and their mirror pods: from the bytes of a manifest to the objects.
//!
//! A static pod's uid is a hash of its manifest, so a changed manifest is another pod. The mirror
//! pod has a uid of its own, and carries the static pod's in an annotation.

use jiff::Timestamp;
use serde_json::json;

use api::decode::{self, Format};
use api::kinds::POD;
use api::kinds::mirror_pod::{ANNOTATION as MIRROR, api_reference};
use api::schema::{self, FieldValidation};
use api::{Object, Status, lifecycle, validate};
use pod_spec::container::sha256_hex;
use pod_spec::storage::CRITICAL;

const SOURCE: &str = "kubernetes.io/config.source";
const HASH: &str = "kubernetes.io/config.hash";
const SEEN: &str = "kubernetes.io/config.seen";
/// The annotation with the name of the manifest's file.
pub(crate) const FILE: &str = "orchestrator.local/config.file";

/// Whether the pod comes from a file. A pod from the API has a `resourceVersion`, whatever its
/// annotations say.
pub(crate) fn is_static(pod: &Object) -> bool {
    pod.resource_version().is_none() && pod.annotation(SOURCE) == Some("file")
}

/// Whether `pod` is the mirror pod of this very static pod.
pub(crate) fn mirrors(pod: &Object, static_pod: &Object) -> bool {
    pod.annotation(MIRROR) == Some(static_pod.uid())
}

/// Whether the node depends on the pod, as upstream's `IsCriticalPod`.
pub(crate) fn is_critical(pod: &Object) -> bool {
    is_static(pod) || pod.int("/spec/priority").is_some_and(|own| own >= i64::from(CRITICAL))
}

/// The mirror pod to create for a static pod.
pub(crate) fn mirror_of(static_pod: &Object, node: &Object) -> Object {
    let mut mirror = static_pod.clone();
    mirror.remove("/status");
    mirror.remove("/metadata/uid");
    mirror.set_annotation(MIRROR, static_pod.uid());
    let owner = json!({
        "apiVersion": "v1", "kind": "Node", "name": node.name(), "uid": node.uid(), "controller": true,
    });
    mirror.set("/metadata/ownerReferences", vec![owner]);
    mirror
}

/// Where and when a manifest is read.
pub(crate) struct Origin<'a> {
    pub(crate) file: &'a str,
    pub(crate) node: &'a str,
    /// Tells the clusters of one machine apart: uids name their pods' links and logs.
    pub(crate) cluster: &'a str,
    pub(crate) now: Timestamp,
}

/// The static pod of a manifest, with warnings about its unknown fields.
pub(crate) fn from_manifest(
    bytes: &[u8],
    origin: &Origin<'_>,
) -> Result<(Object, Vec<String>), String> {
    let mut pod = parse(
        &base::text::decode(bytes).map_err(|error| format!("it {error}: save it as UTF-8"))?,
    )?;

    // Hashed before any default is set, so that an upgrade with new defaults restarts nothing.
    let Origin { file, node, cluster, now } = *origin;
    let mut uid = sha256_hex(&json!([cluster, node, file, pod.as_value()]).to_string());
    uid.truncate(32);

    let warnings =
        schema::check(&POD, &mut pod, FieldValidation::Warn).map_err(|error| error.message)?;
    if pod.name().is_empty() {
        return Err("invalid pod: name is needed for the pod".to_owned());
    }

    place_on_node(&mut pod, &uid, origin);
    POD.scheme().set_defaults(&mut pod);
    if let Some(resource) = api_reference(&pod) {
        return Err(format!("static pods may not reference {resource}"));
    }
    lifecycle::before_create(&POD, &mut pod, &uid, now).map_err(|error| error.message)?;
    POD.scheme().set_defaults(&mut pod);

    // Only Services have limits that depend on the cluster.
    let causes = validate::create(&POD, &pod, validate::Limits::default());
    if !causes.is_empty() {
        return Err(Status::invalid(&POD, pod.name(), causes).message);
    }
    Ok((pod, warnings))
}

/// Blanks the lines that separate YAML documents, of which all but one must be empty.
fn single_document(text: &str) -> Result<String, String> {
    let is_blank = |line: &str| matches!(line.trim_start().chars().next(), None | Some('#'));
    let is_marker =
        |line: &&str| line.starts_with("%YAML") || line.strip_prefix("---").is_some_and(is_blank);
    let lines: Vec<&str> = text.lines().collect();
    let documents = lines.split(is_marker).filter(|lines| !lines.iter().all(|line| is_blank(line)));
    if documents.count() > 1 {
        return Err("it has several documents: give each pod a file of its own".to_owned());
    }

    Ok(lines.iter().flat_map(|line| [if is_marker(line) { "" } else { line }, "\n"]).collect())
}

fn parse(text: &str) -> Result<Object, String> {
    let text = single_document(text)?;
    let read = |format| decode::value(text.as_bytes(), format);
    let cause = |error: Status| error.message;
    let (value, _) = read(Format::Json).or_else(|_| read(Format::Yaml)).map_err(cause)?;

    let is_pod = |pod: &Object| (pod.api_version(), pod.kind()) == ("v1", "Pod");
    let pod = Object::from_value(value).filter(is_pod);
    pod.ok_or_else(|| "expected one object with `apiVersion: v1` and `kind: Pod`".to_owned())
}

/// Names the pod after its node and binds it there. Of the metadata only the user's part is kept,
/// so the output of `kubectl get pod -o yaml` is a manifest too.
fn place_on_node(pod: &mut Object, uid: &str, origin: &Origin<'_>) {
    let mut metadata = pod.remove("/metadata").unwrap_or_default();
    let name = format!("{}-{}", validate::error::text(&metadata, "name"), origin.node);
    let namespace = metadata["namespace"].as_str().filter(|name| !name.is_empty());
    pod.set("/metadata", json!({"name": name, "namespace": namespace.unwrap_or("default")}));
    for field in ["labels", "annotations"] {
        if let Some(value) = metadata.get_mut(field) {
            pod.set(&format!("/metadata/{field}"), value.take());
        }
    }

    pod.remove(&format!("/metadata/annotations/{}", api::object::escape(MIRROR)));
    let seen = format!("{:.9}", origin.now);
    for (name, value) in [(SOURCE, "file"), (HASH, uid), (SEEN, &seen), (FILE, origin.file)] {
        pod.set_annotation(name, value);
    }

    pod.set("/spec/nodeName", origin.node);
    // No taint evicts a static pod.
    pod.set_item("/spec/tolerations", &json!({"operator": "Exists", "effect": "NoExecute"}), true);
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::kinds::mirror_pod::is_mirror;

    const WEB: &str = "apiVersion: v1\nkind: Pod\nmetadata: {name: web}\nspec:\n  containers:\n  \
                       - {name: c, image: i, resources: {limits: {cpu: 1}}}\n";

    fn read_in(cluster: &str, bytes: &[u8]) -> Result<(Object, Vec<String>), String> {
        let now = Timestamp::UNIX_EPOCH;
        from_manifest(bytes, &Origin { file: "web.yaml", node: "n1", cluster, now })
    }

    fn read(bytes: impl AsRef<[u8]>) -> Object {
        read_in("a", bytes.as_ref()).expect("a valid manifest").0
    }

    #[test]
    fn a_manifest_becomes_a_pod_of_this_node_with_defaults() {
        let pod = read(WEB);
        assert_eq!(pod.key().to_string(), "default/web-n1");
        assert_eq!((pod.uid().len(), pod.annotation(HASH)), (32, Some(pod.uid())));
        assert_eq!(pod.text("/spec/nodeName"), Some("n1"));
        assert_eq!(pod.text("/spec/containers/0/resources/requests/cpu"), Some("1"));
        assert_eq!(pod.text("/spec/tolerations/0/effect"), Some("NoExecute"));
        assert!(is_static(&pod) && is_critical(&pod) && !is_mirror(&pod));

        let mut mirror = mirror_of(&pod, &pod);
        mirror.set_resource_version(7);
        assert!(mirrors(&mirror, &pod) && !is_static(&mirror));
        assert!(!is_mirror(&read(mirror.as_value().to_string())), "a copy of it is a manifest");
    }

    #[test]
    fn the_uid_follows_the_content_and_not_how_it_is_saved() {
        let pod = read(WEB);
        let windows = format!("\u{feff}# ünïcode\n---\n{WEB}").replace('\n', "\r\n");
        let utf16 = |text: &str, unit: fn(u16) -> [u8; 2]| -> Vec<u8> {
            text.encode_utf16().flat_map(unit).collect()
        };
        let json = format!("{:#}", parse(WEB).expect("YAML").as_value()).replace("  ", "\t");
        for saved in [
            windows.clone().into_bytes(),
            utf16(&windows, u16::to_le_bytes),
            utf16(&windows, u16::to_be_bytes),
            utf16(WEB, u16::to_le_bytes),
            format!("{WEB}---\n").into_bytes(),
            json.into_bytes(),
        ] {
            assert_eq!(read(saved), pod);
        }
        assert_ne!(read(WEB.replace("image: i", "image: j")).uid(), pod.uid());
        assert_ne!(read_in("b", WEB.as_bytes()).expect("is valid").0.uid(), pod.uid());
    }

    #[test]
    fn a_bad_manifest_is_refused_with_the_cause() {
        let with = |field: &str| format!("{WEB}  {field}\n");
        for (manifest, cause) in [
            (String::new(), "kind: Pod"),
            (WEB.replace("Pod", "Service"), "kind: Pod"),
            (format!("{WEB}---\n{WEB}"), "several documents"),
            (WEB.replace("name: web", ""), "name is needed"),
            (WEB.replace("image: i, ", ""), "spec.containers[0].image: Required value"),
            (with("hostNetwork: [1]"), "hostNetwork"),
            (with("serviceAccountName: a"), "may not reference serviceaccounts"),
            (with("serviceAccount: a"), "may not reference serviceaccounts"),
            (with("volumes: [{name: v, cephfs: {secretRef: {name: s}}}]"), "reference secrets"),
            (with("imagePullSecrets: [{name: s}]"), "may not reference secrets"),
            (with("volumes: [{name: v, configMap: {name: m}}]"), "may not reference configmaps"),
            (with("volumes: [{name: v, persistentVolumeClaim: {claimName: c}}]"), "volumeclaims"),
            (
                with("volumes: [{name: v, projected: {sources: [serviceAccountToken: {}]}}]"),
                "accounts",
            ),
        ] {
            let error = read_in("a", manifest.as_bytes()).expect_err(cause);
            assert!(error.contains(cause), "{cause}: {error}");
        }
        let (_, warnings) = read_in("a", with("hostnetwork: true").as_bytes()).expect("it runs");
        assert_eq!(warnings, ["unknown field \"spec.hostnetwork\""]);
    }
}
