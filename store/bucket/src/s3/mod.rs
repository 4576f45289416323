//! A folder of an S3 bucket. Large files travel in parts, one at a time.

mod connector;
mod credentials;
mod failure;
mod role;
#[cfg(test)]
mod tests;

use std::io::Write as _;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use jiff::Timestamp;
use object_store::aws::{
    AmazonS3, AmazonS3Builder, AwsCredential, AwsCredentialProvider, Checksum,
};
use object_store::list::{PaginatedListOptions, PaginatedListStore as _};
use object_store::path::Path as Key;
use object_store::{Error, ListResult, MultipartUpload, RetryConfig, StaticCredentialProvider};
use object_store::{ObjectMeta, ObjectStore as _, ObjectStoreExt as _, PutMode};
use tokio::io::AsyncReadExt as _;
use url::Url;

use self::connector::Connector;
pub use self::credentials::{AccessKey, KeyFile, Sensitive};
pub(crate) use self::failure::Failure;
use self::failure::{has_code, plain};
pub use self::role::{Environment, Role};
use crate::encryption::Passphrase;
use crate::patience::Patience;
use crate::{Listed, boxed};

/// The smallest part that S3 takes.
const PART_BYTES: u64 = 5 << 20;
const RETRIES_MAX: usize = 3;
/// The codes with which a bucket with Object Lock refuses an upload that has no checksum.
const CHECKSUM_MISSING: [&str; 2] = ["InvalidRequest", "MissingContentMD5"];
/// The codes with which a server without conditional writes refuses `If-None-Match`.
const CONDITION_UNSUPPORTED: [&str; 4] =
    ["NotImplemented", "NotSupported", "InvalidArgument", "InvalidRequest"];

/// How requests are signed.
#[derive(Debug, Clone)]
pub enum Credentials {
    Key(AccessKey),
    File(KeyFile),
    Role(Role),
}

/// Where a bucket is, and how it is reached.
#[derive(Debug, Clone)]
pub struct Config {
    /// `None` for AWS.
    pub endpoint: Option<Url>,
    /// The bucket is named by the host, which `endpoint` then includes, and not by the path.
    pub is_virtual_hosted: bool,
    pub ca_file: Option<PathBuf>,
    pub skip_verify: bool,
    pub region: String,
    pub bucket: String,
    pub folder: String,
    pub credentials: Credentials,
    /// For one request.
    pub timeout: Duration,
}

/// A client of one folder of a bucket.
#[derive(Debug, Clone)]
pub struct Bucket {
    client: AmazonS3,
    /// For buckets that ask for checksums; not every compatible server takes them.
    with_checksums: AmazonS3,
    quirks: Arc<Quirks>,
    role: Option<Arc<Role>>,
    name: String,
    /// Without a slash at either end.
    folder: String,
    /// Used by [`crate::Location`]; the methods here move bytes as they are.
    pub(crate) passphrase: Option<Passphrase>,
    pub(crate) patience: Option<Patience>,
}

/// What a server's refusals have shown. All clones of a client share it, so each is refused once.
#[derive(Debug, Default)]
struct Quirks {
    demands_checksums: AtomicBool,
    lacks_conditions: AtomicBool,
}

impl Bucket {
    /// Checks the configuration; nothing is sent yet.
    pub fn new(config: &Config) -> anyhow::Result<Self> {
        let (credentials, role) = match &config.credentials {
            Credentials::Key(key) => (provider_of_key(key.clone().checked()?), None),
            Credentials::File(file) => (Arc::new(file.clone()) as _, None),
            Credentials::Role(role) => (provider_of_role(config, role)?, Some(role.clone().into())),
        };
        let mut builder = AmazonS3Builder::new()
            .with_credentials(credentials)
            // Not every compatible server deletes in bulk.
            .with_disable_bulk_delete(true)
            .with_virtual_hosted_style_request(config.is_virtual_hosted);
        if let Some(endpoint) = &config.endpoint {
            builder = builder.with_endpoint(endpoint.as_str().trim_end_matches('/'));
        }
        let connector = Connector::to_bucket(config)?;
        Ok(Self {
            client: build(builder.clone(), config, connector.clone())?,
            with_checksums: build(
                builder.with_checksum_algorithm(Checksum::SHA256),
                config,
                connector,
            )?,
            quirks: Arc::default(),
            role,
            passphrase: None,
            patience: None,
            name: config.bucket.clone(),
            folder: Key::parse(&config.folder).map_err(plain).context("bad S3 folder")?.into(),
        })
    }

    /// Gets the key of a role, which the client then keeps. A request would do so too, but its error
    /// would not say which server has refused.
    async fn assume_role(&self) -> anyhow::Result<()> {
        let Some(role) = &self.role else { return Ok(()) };
        let key = self.client.credentials().get_credential().await.map_err(plain);
        key.map(drop).with_context(|| format!("cannot get a key for {role}"))
    }

    fn key(&self, name: &str) -> anyhow::Result<Key> {
        Key::parse(format!("{}/{name}", self.folder)).map_err(plain)
    }

    pub(crate) fn below(&self, name: &str) -> Self {
        let folder = format!("{}/{name}", self.folder).trim_matches('/').to_owned();
        Self { folder, ..self.clone() }
    }

    /// The `s3://` URL of a file.
    pub fn url(&self, name: &str) -> String {
        let separator = if self.folder.is_empty() { "" } else { "/" };
        format!("s3://{}/{}{separator}{name}", self.name, self.folder)
    }

    /// Sends a request that changes nothing, and repeats it if this client is patient.
    async fn read<T, F>(&self, verb: &str, name: &str, request: impl Fn() -> F) -> anyhow::Result<T>
    where
        F: Future<Output = object_store::Result<T>>,
    {
        let attempt = || async {
            self.assume_role().await?;
            let answer = request().await.map_err(plain);
            answer.with_context(|| format!("cannot {verb} {}", self.url(name)))
        };
        match &self.patience {
            Some(patience) => patience.repeat(attempt).await,
            None => attempt().await,
        }
    }

    async fn listing(&self) -> anyhow::Result<ListResult> {
        let folder = self.key("")?;
        self.read("list", "", || self.client.list_with_delimiter(Some(&folder))).await
    }

    fn listed(&self, object: &ObjectMeta) -> Option<Listed> {
        let path = object.location.as_ref().strip_prefix(&self.folder)?;
        // Some tools mark a folder with an empty object, which is no file in it.
        let name = Some(path.trim_start_matches('/')).filter(|name| !name.is_empty())?;
        let created = Timestamp::from_second(object.last_modified.timestamp()).ok()?;
        Some(Listed { name: name.into(), location: self.url(name), size: object.size, created })
    }

    /// The files directly in the folder.
    #[boxed]
    pub async fn list(&self) -> anyhow::Result<Vec<Listed>> {
        let found = self.listing().await?;
        Ok(found.objects.iter().filter_map(|object| self.listed(object)).collect())
    }

    pub(crate) async fn list_all(&self) -> anyhow::Result<Vec<Listed>> {
        let mut files = Vec::new();
        let mut pages = vec![(self.key("")?, None)];
        while let Some((folder, page_token)) = pages.pop() {
            let prefix = (!folder.as_ref().is_empty()).then(|| format!("{folder}/"));
            let options = PaginatedListOptions { page_token, ..PaginatedListOptions::default() };
            let request = || self.client.list_paginated(prefix.as_deref(), options.clone());
            let page = self.read("list", "", request).await?;
            files.extend(page.result.objects.iter().filter_map(|object| self.listed(object)));

            // A server that groups by folders unasked must not hide their files.
            let inner = page.result.common_prefixes.into_iter().filter(|inner| *inner != folder);
            pages.extend(inner.map(|inner| (inner, None)));
            if page.page_token.is_some() {
                pages.push((folder, page.page_token));
            }
        }
        Ok(files)
    }

    pub(crate) async fn folders(&self) -> anyhow::Result<Vec<String>> {
        let prefixes = self.listing().await?.common_prefixes;
        Ok(prefixes.iter().filter_map(|prefix| Some(prefix.filename()?.to_owned())).collect())
    }

    /// Uploads a file. The object appears whole or not at all.
    #[boxed]
    pub async fn upload(&self, path: &Path, name: &str) -> anyhow::Result<()> {
        self.write(name, &Content::File(path)).await
    }

    pub(crate) async fn put(&self, name: &str, content: Bytes) -> anyhow::Result<()> {
        self.write(name, &Content::Bytes(content)).await
    }

    pub(crate) async fn create(&self, name: &str, content: Bytes) -> anyhow::Result<bool> {
        // Some servers ignore the condition, and would overwrite the object.
        if self.get(name).await?.is_some() {
            return Ok(false);
        }

        if !self.quirks.lacks_conditions.load(Relaxed) {
            match self.write(name, &Content::IfAbsent(content.clone())).await {
                Ok(()) => return Ok(true),
                Err(error) if error.is::<AlreadyExists>() => return Ok(false),
                Err(error) if has_code(&error, &CONDITION_UNSUPPORTED) => {}
                Err(error) => return Err(error),
            }
        }

        self.put(name, content.clone()).await?;
        self.quirks.lacks_conditions.store(true, Relaxed);
        // Reading it back shows most races with another writer.
        Ok(self.get(name).await? == Some(content))
    }

    async fn write(&self, name: &str, content: &Content<'_>) -> anyhow::Result<()> {
        self.assume_role().await?;
        let key = self.key(name)?;
        let failure = || format!("cannot upload {}", self.url(name));

        if !self.quirks.demands_checksums.load(Relaxed) {
            match content.send(&self.client, &key).await {
                Err(error) if has_code(&error, &CHECKSUM_MISSING) => {}
                sent => return sent.with_context(failure),
            }
        }

        content.send(&self.with_checksums, &key).await.with_context(failure)?;
        self.quirks.demands_checksums.store(true, Relaxed);
        Ok(())
    }

    pub(crate) async fn get(&self, name: &str) -> anyhow::Result<Option<Bytes>> {
        let key = self.key(name)?;
        let request = || async {
            match self.client.get(&key).await {
                Ok(found) => found.bytes().await.map(Some),
                // A bucket whose name is mistyped must not pass for an empty one.
                Err(error @ Error::NotFound { .. }) if !lacks_bucket(&error) => Ok(None),
                Err(error) => Err(error),
            }
        };
        self.read("download", name, request).await
    }

    pub(crate) async fn get_range(&self, name: &str, range: Range<u64>) -> anyhow::Result<Bytes> {
        let key = self.key(name)?;
        self.read("download", name, || self.client.get_range(&key, range.clone())).await
    }

    /// Downloads an object into `file`. A patient client goes on with the part that has failed.
    #[boxed]
    pub async fn download(&self, name: &str, file: &mut std::fs::File) -> anyhow::Result<()> {
        let key = self.key(name)?;
        let size = self.read("download", name, || self.client.head(&key)).await?.size;
        for start in (0..size.div_ceil(PART_BYTES)).map(|nth| nth * PART_BYTES) {
            let part = self.get_range(name, start..size.min(start + PART_BYTES)).await?;
            file.write_all(&part).with_context(|| format!("cannot download {}", self.url(name)))?;
        }
        Ok(())
    }

    /// Deletes a file, if it is there.
    #[boxed]
    pub async fn delete(&self, name: &str) -> anyhow::Result<()> {
        self.assume_role().await?;
        let deleted = match self.client.delete(&self.key(name)?).await {
            Err(Error::NotFound { .. }) => Ok(()),
            deleted => deleted.map_err(plain),
        };
        deleted.with_context(|| format!("cannot delete {}", self.url(name)))
    }
}

fn lacks_bucket(error: &Error) -> bool {
    has_code(&plain(error), &["NoSuchBucket"])
}

fn build(
    builder: AmazonS3Builder,
    config: &Config,
    connector: Connector,
) -> anyhow::Result<AmazonS3> {
    let builder = builder
        .with_http_connector(connector)
        .with_retry(RetryConfig { max_retries: RETRIES_MAX, ..RetryConfig::default() })
        .with_region(&config.region)
        .with_bucket_name(&config.bucket);
    builder.build().map_err(plain).context("bad S3 settings")
}

fn provider_of_key(key: AccessKey) -> AwsCredentialProvider {
    Arc::new(StaticCredentialProvider::new(AwsCredential::from(key)))
}

/// `object_store` makes the providers of roles only as parts of a client.
fn provider_of_role(config: &Config, role: &Role) -> anyhow::Result<AwsCredentialProvider> {
    let connector = Connector::to_credentials(config, &role.server)?;
    Ok(Arc::clone(build(role.builder(), config, connector)?.credentials()))
}

/// What an object is to hold.
enum Content<'a> {
    Bytes(Bytes),
    /// Sent with `If-None-Match: *`.
    IfAbsent(Bytes),
    File(&'a Path),
}

impl Content<'_> {
    async fn send(&self, client: &AmazonS3, key: &Key) -> anyhow::Result<()> {
        match self {
            Self::Bytes(all) => client.put(key, all.clone().into()).await.map(drop).map_err(plain),
            Self::IfAbsent(all) => {
                match client.put_opts(key, all.clone().into(), PutMode::Create.into()).await {
                    Err(Error::AlreadyExists { .. }) => Err(AlreadyExists.into()),
                    sent => sent.map(drop).map_err(plain),
                }
            }
            Self::File(path) => send_file(client, path, key).await,
        }
    }
}

async fn send_file(client: &AmazonS3, path: &Path, key: &Key) -> anyhow::Result<()> {
    let mut file = tokio::fs::File::open(path).await?;
    if file.metadata().await?.len() <= PART_BYTES {
        let whole = read_part(&mut file).await?;
        return client.put(key, whole.into()).await.map(drop).map_err(plain);
    }
    let mut upload = client.put_multipart(key).await.map_err(plain)?;
    let sent = send_parts(&mut file, &mut *upload).await;
    if sent.is_err() {
        // Parts cost money; the first error is the one to report.
        let _ = upload.abort().await;
    }
    sent
}

async fn read_part(file: &mut tokio::fs::File) -> std::io::Result<Vec<u8>> {
    let size = file.metadata().await?.len().min(PART_BYTES);
    let mut part = Vec::with_capacity(usize::try_from(size).unwrap_or(0));
    file.take(PART_BYTES).read_to_end(&mut part).await?;
    Ok(part)
}

async fn send_parts(
    file: &mut tokio::fs::File,
    upload: &mut dyn MultipartUpload,
) -> anyhow::Result<()> {
    loop {
        let part = read_part(file).await?;
        if part.is_empty() {
            return upload.complete().await.map(drop).map_err(plain);
        }
        upload.put_part(part.into()).await.map_err(plain)?;
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the object exists")]
struct AlreadyExists;
