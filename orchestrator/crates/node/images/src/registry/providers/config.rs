//! The kubelet's `CredentialProviderConfig`, from a file or a folder of files.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::de::{Error as _, Unexpected};
use serde::{Deserialize, Deserializer};

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct File {
    api_version: String,
    kind: String,
    providers: Vec<Config>,
}

/// One provider.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Config {
    pub(super) name: String,
    pub(super) api_version: String,
    pub(super) match_images: Vec<String>,
    pub(super) default_cache_duration: CacheDuration,
    pub(super) args: Option<Vec<String>>,
    pub(super) env: Option<Vec<Variable>>,
    token_attributes: Option<serde_json::Value>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Variable {
    pub(super) name: String,
    #[serde(default)]
    pub(super) value: String,
}

#[derive(Clone, Copy)]
pub(super) struct CacheDuration(pub(super) Duration);

impl<'de> Deserialize<'de> for CacheDuration {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let parsed = base::duration::parse(&String::deserialize(deserializer)?);
        parsed.map(Self).ok_or_else(|| {
            D::Error::invalid_value(Unexpected::Other("text"), &"a duration such as 10m")
        })
    }
}

pub(super) fn read(path: &Path) -> Result<Vec<Config>, String> {
    let mut all: Vec<Config> = Vec::new();
    for file in files(path) {
        let at = |why: String| format!("{}: {why}", file.display());
        let text = std::fs::read(&file).and_then(|bytes| base::text::decode(&bytes));
        let text = text.map_err(|error| at(error.to_string()))?;
        for provider in parse(&text).map_err(at)? {
            if let Some(why) = fault(&provider, &all) {
                return Err(at(format!("provider {:?}: {why}", provider.name)));
            }
            all.push(provider);
        }
    }
    if all.is_empty() { Err(format!("{} lists no provider", path.display())) } else { Ok(all) }
}

fn files(path: &Path) -> Vec<PathBuf> {
    let Ok(entries) = std::fs::read_dir(path) else { return vec![path.to_owned()] };
    let mut files = Vec::from_iter(entries.flatten().map(|entry| entry.path()));
    files.retain(|file| {
        let extension = file.extension().and_then(|text| text.to_str());
        matches!(extension, Some("json" | "yaml" | "yml")) && !file.is_dir()
    });
    files.sort();
    files
}

fn parse(text: &str) -> Result<Vec<Config>, String> {
    let file: File = serde_saphyr::from_str(text).map_err(|error| base::redact::yaml(&error))?;
    if file.kind != "CredentialProviderConfig"
        || !is_of_group(&file.api_version, "kubelet.config.k8s.io")
    {
        return Err("expected a CredentialProviderConfig of kubelet.config.k8s.io/v1".to_owned());
    }
    Ok(file.providers)
}

fn fault(provider: &Config, earlier: &[Config]) -> Option<&'static str> {
    if provider.name.contains(['/', ' ']) {
        Some("its name must be that of a file, without spaces")
    } else if earlier.iter().any(|other| other.name == provider.name) {
        Some("it is listed twice")
    } else if !is_of_group(&provider.api_version, "credentialprovider.kubelet.k8s.io") {
        Some("expected the apiVersion credentialprovider.kubelet.k8s.io/v1")
    } else if provider.match_images.is_empty() {
        Some("matchImages is empty")
    } else {
        provider.token_attributes.is_some().then_some("tokenAttributes is not supported")
    }
}

fn is_of_group(api_version: &str, group: &str) -> bool {
    matches!(api_version.strip_prefix(group), Some("/v1" | "/v1beta1" | "/v1alpha1"))
}
