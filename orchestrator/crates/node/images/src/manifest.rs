//! The documents that describe an image: indexes, manifests and the layers' part of a configuration.
//! Pure.
//!
//! OCI's and Docker's differ in their media types only, so one reading serves both. An index names a
//! manifest per platform; [`choose`] takes the best one for a machine, as containerd does.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::json;

use object_model::image_name::valid_digest;

use super::limits::check_json;

/// The `Accept` header: indexes and manifests, both OCI and Docker.
pub(super) const ACCEPTED: &str = "application/vnd.oci.image.index.v1+json, \
    application/vnd.docker.distribution.manifest.list.v2+json, \
    application/vnd.oci.image.manifest.v1+json, \
    application/vnd.docker.distribution.manifest.v2+json, */*;q=0.1";

/// One document.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Document {
    /// Manifests, one per platform.
    Index(Vec<Descriptor>),
    /// One image.
    Manifest(Manifest),
}

/// What one image is made of.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub(super) struct Manifest {
    /// The image's configuration.
    pub(super) config: Descriptor,
    /// Lowest first.
    pub(super) layers: Vec<Descriptor>,
}

/// A reference from one document to another or to a layer.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Descriptor {
    pub(super) media_type: String,
    pub(super) digest: String,
    pub(super) size: u64,
    /// Where else the content may be had: layers that a registry may not hand out.
    pub(super) urls: Vec<String>,
    pub(super) platform: Option<Platform>,
    pub(super) annotations: BTreeMap<String, String>,
}

impl Descriptor {
    /// The name that containerd or the OCI layout specification has for an entry of a layout.
    pub(super) fn name(&self) -> Option<&str> {
        let keys = ["io.containerd.image.name", "org.opencontainers.image.ref.name"];
        keys.iter().find_map(|key| self.annotations.get(*key)).map(String::as_str)
    }
}

/// What an image runs on.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(super) struct Platform {
    pub(super) architecture: String,
    pub(super) os: String,
    pub(super) variant: String,
}

impl Document {
    /// Reads a document of either family.
    pub(super) fn parse(text: &[u8]) -> Result<Self, String> {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Head {
            #[serde(default)]
            schema_version: u32,
            manifests: Option<Vec<Descriptor>>,
        }

        check_json(text)?;
        let head: Head = serde_json::from_slice(text).map_err(|error| error.to_string())?;
        if head.schema_version == 1 {
            return Err(
                "is of Docker's schema 1, which registries gave up; push the image anew".into()
            );
        }

        if let Some(manifests) = head.manifests {
            check(&manifests)?;
            return Ok(Self::Index(manifests));
        }

        let manifest: Manifest = serde_json::from_slice(text).map_err(|error| error.to_string())?;
        check(std::slice::from_ref(&manifest.config))?;
        check(&manifest.layers)?;
        if let Some(layer) =
            manifest.layers.iter().find(|layer| layer.media_type.ends_with("+encrypted"))
        {
            return Err(format!("layer {} is encrypted", layer.digest));
        }
        Ok(Self::Manifest(manifest))
    }
}

fn check(descriptors: &[Descriptor]) -> Result<(), String> {
    match descriptors.iter().find(|descriptor| !valid_digest(&descriptor.digest)) {
        Some(one) => Err(format!("{:?} is not a sha256 digest", one.digest)),
        None => Ok(()),
    }
}

/// The layers of an image without their compression, as its configuration lists them.
pub(super) fn diff_ids(config: &[u8]) -> Result<Vec<String>, String> {
    #[derive(Deserialize)]
    struct Config {
        rootfs: RootFs,
    }
    #[derive(Deserialize)]
    struct RootFs {
        #[serde(default)]
        diff_ids: Vec<String>,
    }

    check_json(config)?;
    let config: Config = serde_json::from_slice(config)
        .map_err(|error| format!("is not a valid image configuration: {error}"))?;
    match config.rootfs.diff_ids.iter().find(|id| !valid_digest(id)) {
        Some(id) => Err(format!("{id:?} is not a sha256 digest")),
        None => Ok(config.rootfs.diff_ids),
    }
}

/// Writes the manifest that an image without one needs; `config` and `layers` are digests with sizes.
pub(super) fn oci_manifest(config: (&str, u64), layers: &[(String, u64)]) -> serde_json::Value {
    let layer = |(digest, size): &(String, u64)| {
        let kind = "application/vnd.oci.image.layer.v1.tar";
        json!({"mediaType": kind, "digest": digest, "size": size})
    };
    json!({
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": {
            "mediaType": "application/vnd.oci.image.config.v1+json",
            "digest": config.0, "size": config.1,
        },
        "layers": layers.iter().map(layer).collect::<Vec<_>>(),
    })
}

/// This machine's architecture in OCI's words.
pub(super) fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "x86" => "386",
        "aarch64" => "arm64",
        "powerpc64" => "ppc64le",
        "loongarch64" => "loong64",
        other => other,
    }
}

/// The entry that suits a machine best. An entry without a platform is accepted, but ranks after
/// those with a matching one.
pub(super) fn choose<'a>(entries: &'a [Descriptor], architecture: &str) -> Option<&'a Descriptor> {
    let rank = |entry: &Descriptor| match &entry.platform {
        Some(platform) => rank(platform, architecture),
        None => Some(usize::MAX),
    };
    entries
        .iter()
        .filter_map(|entry| Some((rank(entry)?, entry)))
        .min_by_key(|(rank, _)| *rank)
        .map(|(_, entry)| entry)
}

/// How far a platform is from a machine's own: 0 is the very one, `None` does not run.
pub(super) fn rank(platform: &Platform, architecture: &str) -> Option<usize> {
    if platform.os != "linux" {
        return None;
    }
    let runs: &[(&str, &[&str])] = match architecture {
        "amd64" => &[("amd64", &["", "v1"]), ("386", &[""])],
        "arm64" => &[
            ("arm64", &["v8", ""]),
            ("arm", &["v8"]),
            ("arm", &["v7", ""]),
            ("arm", &["v6"]),
            ("arm", &["v5"]),
        ],
        "arm" => &[("arm", &["v7", ""]), ("arm", &["v6"]), ("arm", &["v5"])],
        _ => return (platform.architecture == architecture).then_some(0),
    };
    runs.iter().position(|(name, variants)| {
        *name == platform.architecture && variants.contains(&platform.variant.as_str())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest(number: u8) -> String {
        format!("sha256:{}", format!("{number:02x}").repeat(32))
    }

    #[test]
    fn both_families_are_read() {
        let config = json!({"digest": digest(1), "size": 2});
        let manifest =
            json!({"schemaVersion": 2, "config": config, "layers": [config]}).to_string();
        let Ok(Document::Manifest(manifest)) = Document::parse(manifest.as_bytes()) else {
            panic!("it is a manifest")
        };
        assert_eq!((manifest.config.digest, manifest.layers.len()), (digest(1), 1));
        let index = json!({"schemaVersion": 2, "manifests": [config]}).to_string();
        assert!(
            matches!(Document::parse(index.as_bytes()), Ok(Document::Index(all)) if all.len() == 1)
        );
        let config = json!({"rootfs": {"type": "layers", "diff_ids": [digest(3)]}}).to_string();
        assert_eq!(diff_ids(config.as_bytes()), Ok(vec![digest(3)]));
    }

    #[test]
    fn what_is_no_image_is_refused() {
        let encrypted = "application/vnd.oci.image.layer.v1.tar+gzip+encrypted";
        for (document, says) in [
            (json!({"schemaVersion": 1, "fsLayers": []}), "schema 1"),
            (json!({"schemaVersion": 2}), "config"),
            (json!({"config": {"digest": "sha256:../.."}, "layers": []}), "not a sha256"),
            (json!({"manifests": [{"digest": "md5:1"}]}), "not a sha256"),
            (
                json!({"config": {"digest": digest(1)}, "layers": [{"digest": digest(2), "mediaType": encrypted}]}),
                "encrypted",
            ),
        ] {
            let error = Document::parse(document.to_string().as_bytes()).expect_err("no image");
            assert!(error.contains(says), "{error}");
        }
        assert!(diff_ids(b"{}").is_err(), "a chart's configuration has no layers");
    }

    #[test]
    fn the_nearest_platform_wins() {
        let entries = |all: &[&str]| -> Vec<Descriptor> {
            all.iter()
                .map(|text| {
                    let parts: Vec<&str> = text.split('/').collect();
                    let part = |n: usize| parts.get(n).copied().unwrap_or_default().to_owned();
                    let platform =
                        Platform { os: part(0), architecture: part(1), variant: part(2) };
                    let platform = (!text.is_empty()).then_some(platform);
                    Descriptor { digest: (*text).to_owned(), platform, ..Descriptor::default() }
                })
                .collect()
        };
        for (machine, offered, taken) in [
            (
                "amd64",
                &["linux/arm64", "windows/amd64", "linux/386", "linux/amd64"][..],
                Some("linux/amd64"),
            ),
            ("amd64", &["unknown/unknown", "linux/386"], Some("linux/386")),
            ("amd64", &["linux/amd64/v3", "linux/amd64/v1"], Some("linux/amd64/v1")),
            ("arm64", &["linux/arm/v6", "linux/arm/v7", "linux/arm64/v8"], Some("linux/arm64/v8")),
            ("arm64", &["linux/arm/v6", "linux/arm/v7"], Some("linux/arm/v7")),
            ("riscv64", &["linux/amd64", "linux/riscv64"], Some("linux/riscv64")),
            ("amd64", &["", "linux/amd64"], Some("linux/amd64")),
            ("amd64", &[""], Some("")),
            ("amd64", &["linux/s390x", "windows/amd64"], None),
        ] {
            let entries = entries(offered);
            let chosen = choose(&entries, machine).map(|entry| entry.digest.as_str());
            assert_eq!(chosen, taken, "{machine} from {offered:?}");
        }
    }

    #[test]
    fn a_document_of_countless_values_is_not_parsed() {
        let text = format!("{{\"manifests\": [{}{{}}]}}", "{},".repeat(40_000));
        let refusal = Some("has more than 65536 values".to_owned());
        assert_eq!(Document::parse(text.as_bytes()).err(), refusal);
        assert_eq!(diff_ids(text.as_bytes()).err(), refusal);
    }
}
