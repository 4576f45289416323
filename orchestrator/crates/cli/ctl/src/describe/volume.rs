//! Describes the source of a pod's volume or of a PersistentVolume.

use serde_json::Value;

use super::page::{LINE_BYTES_MAX, Page, shorten};
use super::storage;
use crate::print::{self, items};

/// The field that holds a source, the text of its type, and its other lines.
type Source = (&'static str, &'static str, &'static [&'static str]);

const PATH: &str = "Path:\t{path}";
const FS_TYPE: &str = "FSType:\t{fsType}";
const READ_ONLY: &str = "ReadOnly:\t{readOnly|false}";
const OPTIONAL: &str = "Optional:\t{optional|false}";
const SECRET: &str = "SecretRef:\t{secretRef:secret|nil}";
const VOLUME_ID: &str = "VolumeID:\t{volumeID}";
const PARTITION: &str = "Partition:\t{partition|0}";

#[rustfmt::skip]
const SOURCES: &[Source] = &[
    ("hostPath", "HostPath (bare host directory volume)", &[PATH, "HostPathType:\t{type}"]),
    ("emptyDir", "EmptyDir (a temporary directory that shares a pod's lifetime)",
        &["Medium:\t{medium}", "SizeLimit:\t{sizeLimit|<unset>}"]),
    ("secret", "Secret (a volume populated by a Secret)", &["SecretName:\t{secretName}", OPTIONAL]),
    ("configMap", "ConfigMap (a volume populated by a ConfigMap)", &["Name:\t{name}", OPTIONAL]),
    ("projected", "Projected (a volume that contains injected data from multiple sources)", &[]),
    ("downwardAPI", "DownwardAPI (a volume populated by information about the pod)", &["Items:"]),
    ("persistentVolumeClaim",
        "PersistentVolumeClaim (a reference to a PersistentVolumeClaim in the same namespace)",
        &["ClaimName:\t{claimName}", READ_ONLY]),
    ("ephemeral", "EphemeralVolume (an inline specification for a volume that gets created and \
        deleted with the pod)", &[]),
    ("image", "Image (a container image or OCI artifact)",
        &["Reference:\t{reference}", "PullPolicy:\t{pullPolicy}"]),
    ("local", "LocalVolume (a persistent volume backed by local storage on a node)", &[PATH]),
    ("csi", "CSI (a Container Storage Interface (CSI) volume source)",
        &["Driver:\t{driver}", FS_TYPE, "VolumeHandle:\t{volumeHandle?}", READ_ONLY]),
    ("nfs", "NFS (an NFS mount that lasts the lifetime of a pod)",
        &["Server:\t{server}", PATH, READ_ONLY]),
    ("iscsi", "ISCSI (an ISCSI Disk resource that is attached to a kubelet's host machine and \
        then exposed to the pod)",
        &["TargetPortal:\t{targetPortal}", "IQN:\t{iqn}", "Lun:\t{lun|0}",
          "ISCSIInterface\t{iscsiInterface}", FS_TYPE, READ_ONLY, "Portals:\t{portals|[]}",
          "DiscoveryCHAPAuth:\t{chapAuthDiscovery|false}",
          "SessionCHAPAuth:\t{chapAuthSession|false}", SECRET,
          "InitiatorName:\t{initiatorName|<none>}"]),
    ("fc", "FC (a Fibre Channel disk)",
        &["TargetWWNs:\t{targetWWNs:list}", "LUN:\t{lun|<none>}", FS_TYPE, READ_ONLY]),
    ("flexVolume", "FlexVolume (a generic volume resource that is provisioned/attached using an \
        exec based plugin)",
        &["Driver:\t{driver}", FS_TYPE, SECRET, READ_ONLY, "Options:\t{options|map[]}"]),
    ("gitRepo", "GitRepo (a volume that is pulled from git when the pod is created)",
        &["Repository:\t{repository}", "Revision:\t{revision}"]),
    ("awsElasticBlockStore", "AWSElasticBlockStore (a Persistent Disk resource in AWS)",
        &[VOLUME_ID, FS_TYPE, PARTITION, READ_ONLY]),
    ("gcePersistentDisk", "GCEPersistentDisk (a Persistent Disk resource in Google Compute Engine)",
        &["PDName:\t{pdName}", FS_TYPE, PARTITION, READ_ONLY]),
    ("azureDisk", "AzureDisk (an Azure Data Disk mount on the host and bind mount to the pod)",
        &["DiskName:\t{diskName}", "DiskURI:\t{diskURI}", "Kind: \t{kind}", FS_TYPE,
          "CachingMode:\t{cachingMode}", READ_ONLY]),
    ("azureFile",
        "AzureFile (an Azure File Service mount on the host and bind mount to the pod)",
        &["SecretName:\t{secretName}", "SecretNamespace:\t{secretNamespace?}",
          "ShareName:\t{shareName}", READ_ONLY]),
    ("cinder", "Cinder (a Persistent Disk resource in OpenStack)",
        &[VOLUME_ID, FS_TYPE, READ_ONLY, SECRET]),
    ("portworxVolume", "PortworxVolume (a Portworx Volume resource)", &[VOLUME_ID]),
    ("vsphereVolume", "vSphereVolume (a Persistent Disk resource in vSphere)",
        &["VolumePath:\t{volumePath}", FS_TYPE, "StoragePolicyName:\t{storagePolicyName}"]),
];

/// `holder` is a pod's volume or the spec of a PersistentVolume. The sources whose drivers
/// Kubernetes has removed, such as `rbd`, are unknown.
pub(super) fn source(page: &mut Page, holder: &Value) {
    let Some((field, kind, lines)) = SOURCES.iter().find(|(field, ..)| holder[field].is_object())
    else {
        return page.line("  <unknown>");
    };
    let source = &holder[field];
    page.line(&format!("    Type:\t{kind}"));
    for line in *lines {
        page.lines(source, &[&format!("    {line}")]);
    }
    match *field {
        "projected" => items(&source["sources"]).iter().for_each(|source| projection(page, source)),
        "downwardAPI" => page.each(
            items(&source["items"]),
            &[
                "      {fieldRef.fieldPath?} -> {path}",
                "      {resourceFieldRef.resource?} -> {path}",
            ],
        ),
        "ephemeral" => storage::claim_template(page, &source["volumeClaimTemplate"]),
        "csi" => {
            let attribute = |pair: String| format!("    {}", shorten(&pair, LINE_BYTES_MAX));
            page.list(
                "    VolumeAttributes",
                print::pairs(&source["volumeAttributes"]).map(attribute),
            );
        }
        _ => {}
    }
}

fn projection(page: &mut Page, source: &Value) {
    let optional = "    Optional:\t{optional|false}";
    page.optional(&source["secret"], &["    SecretName:\t{name}", optional]);
    page.optional(&source["configMap"], &["    ConfigMapName:\t{name}", optional]);
    page.optional(&source["downwardAPI"], &["    DownwardAPI:\ttrue"]);
    page.optional(
        &source["serviceAccountToken"],
        &["    TokenExpirationSeconds:\t{expirationSeconds}"],
    );
}
