//! Describes persistent volumes, their claims and their classes.

use serde_json::Value;
use user_client::Error;

use super::page::{ANNOTATIONS, CREATED, LABELS, NAME, NAMESPACE, Page};
use super::{beside, volume};
use crate::get::reader::Reader;
use crate::print::{items, text};

const FINALIZERS: &str = "Finalizers:\t{metadata.finalizers|[]}";
const VOLUME_MODE: &str = "VolumeMode:\t{spec.volumeMode?}";
const ANNOTATION_PAIRS: &str = "Annotations:\t{metadata.annotations:pairs|<none>}";
const PARAMETERS: &str = "Parameters:\t{parameters:pairs|<none>}";

pub(super) fn volume(page: &mut Page, volume: &Value) {
    let spec = &volume["spec"];
    let is_claimed = spec["claimRef"].is_object();
    page.lines(volume, &[NAME, LABELS, ANNOTATIONS, FINALIZERS]);
    page.line(&format!("StorageClass:\t{}", class_name(volume)));
    page.lines(
        volume,
        &[
            status(volume),
            if is_claimed {
                "Claim:\t{spec.claimRef.namespace}/{spec.claimRef.name}"
            } else {
                "Claim:\t"
            },
            "Reclaim Policy:\t{spec.persistentVolumeReclaimPolicy}",
            "Access Modes:\t{spec.accessModes:modes}",
            VOLUME_MODE,
            "Capacity:\t{spec.capacity.storage|0}",
        ],
    );
    match items(&spec["nodeAffinity"]["required"]["nodeSelectorTerms"]) {
        [] => page.line("Node Affinity:\t<none>"),
        required => {
            page.line("Node Affinity:\t\n  Required Terms:\t");
            terms(page, required, "matchExpressions", "    ");
        }
    }
    page.lines(volume, &["Message:\t{status.message}", "Source:"]);
    volume::source(page, spec);
}

pub(super) async fn claim(page: &mut Page, claim: &Value, reader: &Reader) -> Result<(), Error> {
    let pods = reader.list(&beside(claim, "/api/v1", "pods")).await?;
    let is_bound = claim["spec"]["volumeName"].is_string();
    let granted =
        "Capacity:\t{status.capacity.storage|0}\nAccess Modes:\t{status.accessModes:modes}";
    page.lines(claim, &[NAME, NAMESPACE]);
    page.line(&format!("StorageClass:\t{}", class_name(claim)));
    page.lines(
        claim,
        &[status(claim), "Volume:\t{spec.volumeName}", LABELS, ANNOTATIONS, FINALIZERS],
    );
    page.lines(
        claim,
        &[if is_bound { granted } else { "Capacity:\t\nAccess Modes:\t" }, VOLUME_MODE],
    );
    page.optional(
        &claim["spec"]["dataSource"],
        &["DataSource:", "  APIGroup:\t{apiGroup?}", "  Kind:\t{kind}", "  Name:\t{name}"],
    );
    let users = pods.iter().filter(|pod| uses(pod, claim));
    page.list("Used By", users.map(|pod| text(&pod["metadata"]["name"]).to_owned()));
    page.section(
        &[
            "Conditions:",
            "  Type\tStatus\tLastProbeTime\tLastTransitionTime\tReason\tMessage",
            "  ----\t------\t-----------------\t------------------\t------\t-------",
        ],
        &claim["status"]["conditions"],
        "  {type} \t{status} \t{lastProbeTime:time} \t{lastTransitionTime:time} \
         \t{reason} \t{message}",
    );
    Ok(())
}

/// The claim of an ephemeral volume.
pub(super) fn claim_template(page: &mut Page, claim: &Value) {
    page.line(&format!("    StorageClass:\t{}", class_name(claim)));
    page.lines(claim, &["    Volume:\t{spec.volumeName}"]);
    for template in [LABELS, ANNOTATIONS] {
        page.line(&format!("    {}", page.text(claim, template).replace('\t', "\t    ")));
    }
    page.lines(
        claim,
        &["    Capacity:\t", "    Access Modes:\t", "    VolumeMode:\t{spec.volumeMode?}"],
    );
    page.optional(
        &claim["spec"]["dataSource"],
        &[
            "    DataSource:",
            "      APIGroup:\t{apiGroup?}",
            "      Kind:\t{kind}",
            "      Name:\t{name}",
        ],
    );
}

/// The claims of a StatefulSet.
pub(super) fn claim_templates(page: &mut Page, claims: &[Value]) {
    page.line(if claims.is_empty() { "Volume Claims:\t<none>" } else { "Volume Claims:" });
    for claim in claims {
        page.lines(claim, &["  Name:\t{metadata.name}"]);
        page.line(&format!("  StorageClass:\t{}", class_name(claim)));
        page.lines(
            claim,
            &[
                "  Labels:\t{metadata.labels:labels|<none>}",
                "  Annotations:\t{metadata.annotations:labels|<none>}",
                "  Capacity:\t{spec.resources.requests.storage|<default>}",
                "  Access Modes:\t{spec.accessModes|[]}",
            ],
        );
    }
}

pub(super) fn class(page: &mut Page, class: &Value) {
    let marks = ["storageclass", "storageclass.beta"]
        .map(|prefix| format!("{prefix}.kubernetes.io/is-default-class"));
    let is_default = marks.iter().any(|mark| class["metadata"]["annotations"][mark] == "true");
    let options = items(&class["mountOptions"]);
    page.lines(
        class,
        &[
            NAME,
            if is_default { "IsDefaultClass:\tYes" } else { "IsDefaultClass:\tNo" },
            ANNOTATION_PAIRS,
            "Provisioner:\t{provisioner}",
            PARAMETERS,
            "AllowVolumeExpansion:\t{allowVolumeExpansion:bool|<unset>}",
            if options.is_empty() { "MountOptions:\t<none>" } else { "MountOptions:" },
        ],
    );
    page.each(options, &["  {.}"]);
    page.lines(
        class,
        &["ReclaimPolicy:\t{reclaimPolicy?}", "VolumeBindingMode:\t{volumeBindingMode?}"],
    );
    page.optional(&class["allowedTopologies"], &["AllowedTopologies:\t"]);
    terms(page, items(&class["allowedTopologies"]), "matchLabelExpressions", "  ");
}

pub(super) fn attributes_class(page: &mut Page, class: &Value) {
    page.lines(class, &[NAME, ANNOTATION_PAIRS, "DriverName:\t{driverName}", PARAMETERS]);
}

pub(super) fn csi_node(page: &mut Page, node: &Value) {
    page.lines(node, &[NAME, LABELS, ANNOTATIONS, CREATED, "Spec:"]);
    let drivers = items(&node["spec"]["drivers"]);
    if !drivers.is_empty() {
        page.line("  Drivers:");
    }
    page.each(
        drivers,
        &[
            "    {name}:",
            "      Node ID:\t{nodeID}",
            "      Allocatables:\n        Count:\t{allocatable.count?}",
            "      Topology Keys:\t{topologyKeys?}",
        ],
    );
}

/// The terms of a node selector, whose requirements are in `field`.
fn terms(page: &mut Page, terms: &[Value], field: &str, indent: &str) {
    for (index, term) in terms.iter().enumerate() {
        let requirement = |requirement: &Value| {
            let operator = page.text(requirement, "{operator|In}").to_lowercase();
            format!(
                "{} {operator}{}",
                text(&requirement["key"]),
                page.text(requirement, " [{values:list?}]")
            )
        };
        let requirements = Vec::from_iter(items(&term[field]).iter().map(requirement));
        page.list(&format!("{indent}Term {index}"), requirements);
    }
}

fn class_name(object: &Value) -> &str {
    let annotated = &object["metadata"]["annotations"]["volume.beta.kubernetes.io/storage-class"];
    annotated.as_str().unwrap_or_else(|| text(&object["spec"]["storageClassName"]))
}

fn status(object: &Value) -> &'static str {
    match object["metadata"]["deletionTimestamp"] {
        Value::Null => "Status:\t{status.phase}",
        _ => "Status:\tTerminating (lasts {metadata.deletionTimestamp:age})",
    }
}

/// Whether a pod mounts a claim, or owns it as an ephemeral volume.
fn uses(pod: &Value, claim: &Value) -> bool {
    let name = &claim["metadata"]["name"];
    let owners = items(&claim["metadata"]["ownerReferences"]);
    items(&pod["spec"]["volumes"])
        .iter()
        .any(|volume| volume["persistentVolumeClaim"]["claimName"] == *name)
        || owners.iter().any(|owner| owner["uid"] == pod["metadata"]["uid"])
}
