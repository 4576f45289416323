//! Image credential providers: programs that hand the node short-lived registry credentials.
//!
//! A provider reads a `CredentialProviderRequest` and prints a `CredentialProviderResponse`. Its
//! runs take turns, so that pods which start together share one cached response.

mod config;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, SystemTime};

use nix::unistd::{AccessFlags, access};
use serde::Deserialize;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};

use self::config::{CacheDuration, Config};
use super::credentials::{Credential, Entry, Keyring, matches};
use crate::Reference;

/// For a run and the wait for its turn.
const TIMEOUT: Duration = Duration::from_secs(60);
const OUTPUT_BYTES_MAX: u64 = 256 << 10;
/// Responses of one provider.
const CACHED_MAX: usize = 128;

/// The node's providers; none by default.
#[derive(Default)]
pub struct CredentialProviders(Vec<Provider>);

struct Provider {
    program: PathBuf,
    config: Config,
    /// By repository, by registry, or under the empty key for all images.
    cache: parking_lot::Mutex<BTreeMap<String, Cached>>,
    turn: tokio::sync::Mutex<()>,
}

struct Cached {
    keyring: Keyring,
    /// By the wall clock, because credentials also expire while the machine sleeps.
    received: SystemTime,
    lifetime: Duration,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Response {
    api_version: String,
    kind: String,
    cache_key_type: CacheKeyType,
    cache_duration: Option<CacheDuration>,
    auth: Option<BTreeMap<String, Entry>>,
}

#[derive(Deserialize)]
enum CacheKeyType {
    Image,
    Registry,
    Global,
}

/// Without arguments and variables, which may hold secrets.
impl std::fmt::Debug for CredentialProviders {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_list().entries(self.0.iter().map(|provider| &provider.program)).finish()
    }
}

impl CredentialProviders {
    /// Reads their configuration, and checks that `bin_dir` has their programs.
    pub fn load(path: &Path, bin_dir: &Path) -> Result<Self, String> {
        let mut all = Vec::new();
        for config in config::read(path)? {
            let program = bin_dir.join(&config.name);
            if !program.is_file() || access(&program, AccessFlags::X_OK).is_err() {
                return Err(format!("{} is not an executable file", program.display()));
            }
            all.push(Provider {
                program,
                config,
                cache: parking_lot::Mutex::default(),
                turn: tokio::sync::Mutex::default(),
            });
        }
        Ok(Self(all))
    }

    /// The credentials of all providers that match the image. One that fails is logged and skipped.
    pub async fn lookup(&self, image: &Reference) -> Vec<Credential> {
        let name = image.name();
        let mut found = Vec::new();
        for provider in &self.0 {
            if !provider.config.match_images.iter().any(|pattern| matches(pattern, &name)) {
                continue;
            }
            let outcome = tokio::time::timeout(TIMEOUT, Box::pin(provider.lookup(image))).await;
            match outcome.unwrap_or_else(|_| Err(format!("no response within {TIMEOUT:?}"))) {
                Ok(credentials) => found.extend(credentials),
                Err(error) => {
                    let provider = provider.config.name.as_str();
                    logging::warn!(provider, %image, error, "a credential provider failed");
                }
            }
        }
        found
    }
}

impl Provider {
    async fn lookup(&self, image: &Reference) -> Result<Vec<Credential>, String> {
        if let Some(found) = self.cached(image) {
            return Ok(found);
        }
        let _turn = self.turn.lock().await;
        if let Some(found) = self.cached(image) {
            return Ok(found);
        }
        let output = self.run(image).await.map_err(|error| error.to_string())?;
        self.accept(image, &output)
    }

    fn cached(&self, image: &Reference) -> Option<Vec<Credential>> {
        let (name, mut cache) = (image.name(), self.cache.lock());
        cache.retain(|_, cached| cached.received.elapsed().is_ok_and(|age| age < cached.lifetime));
        let found =
            [name.as_str(), image.registry(), ""].into_iter().find_map(|key| cache.get(key));
        found.map(|cached| cached.keyring.lookup(image))
    }

    async fn run(&self, image: &Reference) -> io::Result<Vec<u8>> {
        let request = serde_json::json!({
            "apiVersion": self.config.api_version,
            "kind": "CredentialProviderRequest",
            "image": image.name(),
        });
        let mut command = tokio::process::Command::new(&self.program);
        command.args(self.config.args.iter().flatten()).kill_on_drop(true);
        for variable in self.config.env.iter().flatten() {
            command.env(&variable.name, &variable.value);
        }
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let line = format!("{request}\n");
        // A provider need not read its request.
        let _ = child.stdin.take().expect("it is piped").write_all(line.as_bytes()).await;
        let (stdout, stderr) =
            tokio::try_join!(read(child.stdout.take()), read(child.stderr.take()))?;
        let status = child.wait().await?;
        if status.success() {
            return Ok(stdout);
        }

        let variables = self.config.env.iter().flatten().map(|variable| variable.value.clone());
        let secrets = variables.chain(self.config.args.iter().flatten().cloned()).collect();
        let complaint = base::redact::values(String::from_utf8_lossy(&stderr).trim(), secrets);
        Err(io::Error::other(format!("{status}: {complaint:.1000}")))
    }

    /// Checks a response and caches it.
    fn accept(&self, image: &Reference, output: &[u8]) -> Result<Vec<Credential>, String> {
        let version = &self.config.api_version;
        // The parser's error could quote a password.
        let response = serde_json::from_slice::<Response>(output)
            .ok()
            .filter(|got| got.api_version == *version && got.kind == "CredentialProviderResponse")
            .ok_or_else(|| {
                format!("it printed no valid CredentialProviderResponse of {version}")
            })?;
        let mut keyring = Keyring::default();
        keyring.add(&response.auth.unwrap_or_default())?;
        let key = match response.cache_key_type {
            CacheKeyType::Image => image.name(),
            CacheKeyType::Registry => image.registry().to_owned(),
            CacheKeyType::Global => String::new(),
        };
        let lifetime = response.cache_duration.unwrap_or(self.config.default_cache_duration).0;
        let (found, mut cache) = (keyring.lookup(image), self.cache.lock());
        if cache.len() >= CACHED_MAX {
            cache.pop_first();
        }
        cache.insert(key, Cached { keyring, received: SystemTime::now(), lifetime });
        Ok(found)
    }
}

async fn read(pipe: Option<impl AsyncRead + Unpin>) -> io::Result<Vec<u8>> {
    let mut pipe = pipe.expect("it is piped").take(OUTPUT_BYTES_MAX);
    let mut bytes = Vec::new();
    pipe.read_to_end(&mut bytes).await?;
    if pipe.limit() == 0 {
        return Err(io::Error::other(format!("it printed {OUTPUT_BYTES_MAX} bytes or more")));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const VERSION: &str = "credentialprovider.kubelet.k8s.io/v1";

    /// A shell that appends its request to `dir/requests`, and prints `response`.
    fn provider(dir: &Path, response: &str) -> Value {
        json!({
            "name": "sh", "apiVersion": VERSION, "matchImages": ["*.test"],
            "args": ["-c", "cat >> $0; printenv RESPONSE", dir.join("requests")],
            "env": [{"name": "RESPONSE", "value": response}], "defaultCacheDuration": "1h",
        })
    }

    fn load(dir: &Path, provider: &Value) -> Result<CredentialProviders, String> {
        let file = json!({
            "apiVersion": "kubelet.config.k8s.io/v1", "kind": "CredentialProviderConfig",
            "providers": [provider],
        });
        std::fs::write(dir.join("a.json"), file.to_string()).expect("is written");
        CredentialProviders::load(dir, Path::new("/bin"))
    }

    #[tokio::test]
    async fn a_response_is_cached_as_it_says() {
        for (key, duration, runs, logins) in [
            ("Global", None, 1, 3),
            ("Registry", None, 2, 3),
            ("Image", None, 3, 3),
            ("Global", Some("0s"), 4, 3),
            ("Invalid", None, 4, 0),
        ] {
            let dir = tempfile::tempdir().expect("a directory");
            let response = json!({
                "apiVersion": VERSION, "kind": "CredentialProviderResponse", "cacheKeyType": key,
                "cacheDuration": duration, "auth": {"a.test": {"username": "u", "password": "p"}},
            });
            let providers =
                load(dir.path(), &provider(dir.path(), &response.to_string())).expect("is valid");
            let mut found = Vec::new();
            for image in ["a.test/x:1", "a.test/x:2", "a.test/y", "b.test/x", "a.example/x"] {
                found.extend(providers.lookup(&Reference::parse(image).expect("a name")).await);
            }
            let requests = std::fs::read_to_string(dir.path().join("requests")).expect("it ran");
            assert_eq!((requests.lines().count(), found.len()), (runs, logins), "{key}");
            assert!(requests.contains(r#""image":"a.test/x""#), "{requests}");
        }
    }

    #[test]
    fn a_wrong_configuration_is_refused_with_its_cause() {
        let dir = tempfile::tempdir().expect("a directory");
        for (field, value, cause) in [
            ("name", json!("../bin/sh"), "that of a file"),
            ("name", json!("absent"), "not an executable"),
            ("defaultCacheDuration", json!("-1s"), "a duration"),
            ("tokenAttributes", json!({"cacheType": "Token"}), "not supported"),
        ] {
            let mut wrong = provider(dir.path(), "");
            wrong[field] = value;
            let error = load(dir.path(), &wrong).expect_err(field);
            assert!(error.contains(cause), "{error}");
        }
    }
}
