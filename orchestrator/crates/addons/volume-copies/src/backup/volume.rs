//! What a backup reads of a volume and its claim, and what it records. Pure.

use std::time::Duration;

use api::object::escape;
pub use api::volume_requests::{BACKUP_ENABLED as ENABLED, LAST_BACKUP};
use api::{Key, Object, volume_requests};
use controller_runtime::local_path;
use controller_runtime::view::{ObjectRef, PersistentVolume, PersistentVolumeClaim};
use jiff::Timestamp;
use serde_json::{Value, json};
use volume_files::limits::{PAUSE_DEFAULT, PAUSE_MAX};

/// The annotation of a claim that limits how long a backup freezes its pods.
const PAUSE: &str = "orchestrator.local/backup-pause";
/// The annotation of a volume whose last backup has failed: the time, a space, and the cause.
pub(crate) const FAILURE: &str = "orchestrator.local/backup-failure";

const CAUSE_CHARS_MAX: usize = 1000;
/// Each entry of the catalog holds its claim, and one transaction of the store holds several entries.
const CLAIM_BYTES_MAX: usize = 64 << 10;

/// A volume of the built-in provisioner.
#[derive(Debug, Clone)]
pub struct Volume {
    /// The name of the PersistentVolume.
    pub name: String,
    /// See [`former_volume`].
    pub(crate) former: Option<String>,
    /// The claim that the volume has, or had last.
    pub claim: Option<Key>,
    /// Whether that claim exists.
    pub is_bound: bool,
    /// That claim, for [`Files::claim_object`](backup_state::catalog::Files::claim_object).
    pub(crate) claim_object: Option<Value>,
    /// Whether backups skip the volume: its claim opts out, or its files are about to be deleted.
    pub is_excluded: bool,
    /// The value of its annotation [`LAST_BACKUP`].
    pub(crate) last_backup: Option<String>,
    /// When and why its last backup has failed.
    pub(crate) failure: Option<(Timestamp, String)>,
    pub(crate) created: Timestamp,
    /// Whether a restore or move of the volume is under way.
    pub(crate) has_request: bool,
    /// Whether the files are lost or about to be replaced. A copy of them must not become the
    /// newest version.
    pub is_in_transfer: bool,
    pub(crate) node: String,
    pub(crate) directory: String,
    /// The longest pause, or what is wrong with the claim's annotations.
    pub(crate) pause: Result<Duration, String>,
    /// What Events are about: the claim, or without one the volume.
    pub(crate) subject: ObjectRef,
}

impl Volume {
    /// Describes a volume; `None` for one of another provisioner. `claim` is the claim with the
    /// name that the volume refers to, and is ignored if it is a namesake.
    pub(crate) fn new(
        volume: &PersistentVolume,
        claim: Option<&PersistentVolumeClaim>,
    ) -> Option<Self> {
        let (node, path) = local_path::place(volume)?;
        let claim = claim.filter(|claim| volume.is_for(claim));
        let annotation = |name| claim.and_then(|claim| claim.meta.annotation(name));
        let is_doomed = claim.is_none() && volume.spec.persistent_volume_reclaim_policy == "Delete";

        let pause = match (annotation(ENABLED), annotation(PAUSE)) {
            (Some(other), _) if !matches!(other, "true" | "false") => {
                Err(format!("the annotation {ENABLED} is {other:?}; write \"true\" or \"false\""))
            }
            (_, None) => Ok(PAUSE_DEFAULT),
            (_, Some(text)) => parse_pause(text),
        };

        let of_volume = |key: &str| volume.meta.annotation(key);
        let moving = volume_requests::Volume::parse(&volume.meta.name, "", &of_volume);
        let moving = moving.unwrap_or_default();
        let has_request = moving.open_request().is_some();
        let failure = of_volume(FAILURE).and_then(parse_failure);

        Some(Self {
            name: volume.meta.name.clone(),
            former: former_volume(volume, claim),
            claim: volume.claim(),
            is_bound: claim.is_some(),
            claim_object: None,
            is_excluded: is_doomed || annotation(ENABLED) == Some("false"),
            last_backup: volume.meta.annotation(LAST_BACKUP).map(str::to_owned),
            failure: failure.map(|(time, cause)| (time, cause.to_owned())),
            created: volume.meta.created.unwrap_or_default(),
            has_request,
            is_in_transfer: moving.hold.is_some() || (has_request && moving.is_recovering()),
            node: node.to_owned(),
            directory: path.file_name()?.to_str()?.to_owned(),
            pause,
            subject: claim.map_or_else(|| ObjectRef::to(volume), ObjectRef::to),
        })
    }

    /// The volume's name in messages: its claim as `NAMESPACE/NAME`, or else its own name.
    pub fn title(&self) -> String {
        self.claim.as_ref().map_or_else(|| self.name.clone(), Key::to_string)
    }

    /// The volumes whose backups it can get: its own, and while it has none, the former volume's.
    pub fn backup_names(&self) -> impl Iterator<Item = &str> {
        [self.name.as_str()].into_iter().chain(self.former.as_deref())
    }

    pub(crate) fn namespace(&self) -> Option<&str> {
        self.claim.as_ref()?.namespace.as_deref()
    }
}

/// The deleted volume whose backups `volume` gets while it has none of its own.
///
/// They expire as any deleted volume's, so a claim that opts out of backups cannot count on them.
pub(crate) fn former_volume(
    volume: &PersistentVolume,
    claim: Option<&PersistentVolumeClaim>,
) -> Option<String> {
    if claim.is_some_and(|claim| claim.meta.annotation(ENABLED) == Some("false")) {
        return None;
    }
    local_path::former_volume(volume).map(str::to_owned)
}

/// What a version keeps of its claim; `None` if that is too large.
pub(crate) fn claim_object(claim: &Object) -> Option<Value> {
    let object = json!({
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": {
            "name": claim.name(),
            "namespace": claim.namespace(),
            "labels": claim.get("/metadata/labels"),
            "annotations": claim.get("/metadata/annotations"),
        },
        "spec": claim.get("/spec"),
    });
    (object.to_string().len() <= CLAIM_BYTES_MAX).then_some(object)
}

fn parse_pause(text: &str) -> Result<Duration, String> {
    let pause = base::duration::parse(text).filter(|pause| !pause.is_zero() && *pause <= PAUSE_MAX);
    pause.ok_or_else(|| {
        let longest = base::duration::format(PAUSE_MAX);
        format!("the annotation {PAUSE} is {text:?}; write a duration such as 30s, up to {longest}")
    })
}

/// When and why the last backup failed, from the value of [`FAILURE`].
fn parse_failure(annotation: &str) -> Option<(Timestamp, &str)> {
    let (time, cause) = annotation.split_once(' ')?;
    Some((time.parse().ok()?, cause))
}

pub(crate) fn record_success(volume: &mut Object, time: Timestamp) {
    volume.set_annotation(LAST_BACKUP, &api::time::seconds(time));
    clear_failure(volume);
}

/// Replaces the time that was `shown`, unless a backup has been recorded since.
pub(crate) fn correct_last_backup(volume: &mut Object, shown: Option<&str>, actual: Option<&str>) {
    if volume.annotation(LAST_BACKUP) != shown {
        return;
    }
    match actual {
        Some(time) => volume.set_annotation(LAST_BACKUP, time),
        None => _ = volume.remove(&format!("/metadata/annotations/{}", escape(LAST_BACKUP))),
    }
}

pub(crate) fn record_failure(volume: &mut Object, time: Timestamp, cause: &str) {
    let text = format!("{} {cause:.CAUSE_CHARS_MAX$}", api::time::seconds(time));
    volume.set_annotation(FAILURE, &text);
}

pub(crate) fn clear_failure(volume: &mut Object) {
    volume.remove(&format!("/metadata/annotations/{}", escape(FAILURE)));
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn volume(policy: &str, claim: Option<(&str, Value)>) -> Volume {
        let volume = json!({
            "metadata": {"name": "pvc-1", "annotations": {
                local_path::NODE_ANNOTATION: "n1", "orchestrator.local/former-volume": "pvc-0",
            }},
            "spec": {
                "local": {"path": "/data/storage/pvc-1_shop_db"},
                "claimRef": {"namespace": "shop", "name": "db", "uid": "1"},
                "persistentVolumeReclaimPolicy": policy,
            },
        });
        let claim = claim.map(|(uid, annotations)| {
            let meta =
                json!({"namespace": "shop", "name": "db", "uid": uid, "annotations": annotations});
            serde_json::from_value(json!({"metadata": meta})).expect("a claim")
        });
        Volume::new(&serde_json::from_value(volume).expect("a volume"), claim.as_ref())
            .expect("ours")
    }

    #[test]
    fn a_claim_leaves_its_volume_out_or_sets_its_pause() {
        let with = |annotations| volume("Delete", Some(("1", annotations)));
        let plain = with(json!({}));
        assert!(!plain.is_excluded && plain.pause == Ok(PAUSE_DEFAULT));
        assert!(plain.backup_names().eq(["pvc-1", "pvc-0"]));
        let opted_out = with(json!({ENABLED: "false"}));
        assert!(opted_out.is_excluded && opted_out.backup_names().eq(["pvc-1"]));
        assert_eq!(with(json!({PAUSE: "30s"})).pause, Ok(Duration::from_secs(30)));
        for wrong in [json!({PAUSE: "0s"}), json!({PAUSE: "2m"}), json!({ENABLED: "no"})] {
            let volume = with(wrong);
            assert!(!volume.is_excluded && volume.pause.is_err_and(|why| why.contains("write")));
        }
    }

    #[test]
    fn a_volume_without_its_claim_is_backed_up_if_it_is_retained() {
        assert!(volume("Delete", None).is_excluded && !volume("Retain", None).is_excluded);
        assert!(!volume("Retain", Some(("2", json!({ENABLED: "false"})))).is_excluded);
    }

    #[test]
    fn a_backup_of_a_former_place_is_forgotten_but_not_one_that_was_just_made() {
        let mut object = Object::from_value(json!({"metadata": {"name": "pvc-1"}})).expect("JSON");
        correct_last_backup(&mut object, None, Some("new"));
        correct_last_backup(&mut object, Some("old"), None);
        assert_eq!(object.annotation(LAST_BACKUP), Some("new"));

        correct_last_backup(&mut object, Some("new"), None);
        assert_eq!(object.annotation(LAST_BACKUP), None);
    }

    #[test]
    fn a_success_ends_a_failure() {
        let mut object = Object::from_value(json!({"metadata": {"name": "pvc-1"}})).expect("JSON");
        record_failure(&mut object, Timestamp::UNIX_EPOCH, "no room");
        let failure = object.annotation(FAILURE).and_then(parse_failure);
        assert_eq!(failure, Some((Timestamp::UNIX_EPOCH, "no room")));
        record_success(&mut object, Timestamp::UNIX_EPOCH);
        assert_eq!(Vec::from_iter(object.annotations()), [(LAST_BACKUP, "1970-01-01T00:00:00Z")]);
    }
}
