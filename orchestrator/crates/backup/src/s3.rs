//! Snapshots in a folder of an S3 bucket. Files travel in parts, one at a time.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use jiff::Timestamp;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::path::Path as Key;
use object_store::{Certificate, ClientOptions, MultipartUpload, RetryConfig};
use object_store::{ObjectStore as _, ObjectStoreExt as _};
use tokio::io::AsyncReadExt as _;

pub use crate::credentials::{AccessKey, Sensitive};
use crate::{Listed, archive};

/// The smallest part that S3 takes.
const PART_BYTES: u64 = 5 << 20;
const RETRIES_MAX: usize = 3;

/// How requests are signed.
#[derive(Debug, Clone)]
pub enum Credentials {
    Key(AccessKey),
    /// By the role of this machine, from its cloud's instance metadata service.
    Instance,
}

/// Where a bucket is, and how it is reached.
#[derive(Debug, Clone)]
pub struct Config {
    /// A URL; `None` for AWS.
    pub endpoint: Option<String>,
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
#[derive(Debug)]
pub struct Bucket {
    client: AmazonS3,
    name: String,
    folder: Key,
}

impl Bucket {
    /// Checks the configuration; nothing is sent yet.
    pub fn new(config: &Config) -> anyhow::Result<Self> {
        base::tls::install_default();
        let is_plain = config.endpoint.as_ref().is_some_and(|url| url.starts_with("http://"));
        let mut options = ClientOptions::new()
            .with_allow_http(is_plain)
            .with_allow_invalid_certificates(config.skip_verify)
            .with_timeout(config.timeout)
            // Either way they are not needed, and a machine may have none.
            .with_no_system_certificates(is_plain || config.ca_file.is_some());
        for certificate in config.ca_file.as_deref().map(read_ca).transpose()?.unwrap_or_default() {
            options = options.with_root_certificate(certificate);
        }
        let mut builder = AmazonS3Builder::new()
            .with_client_options(options)
            .with_retry(RetryConfig { max_retries: RETRIES_MAX, ..RetryConfig::default() })
            // Not every compatible server deletes in bulk.
            .with_disable_bulk_delete(true)
            .with_region(&config.region)
            .with_bucket_name(&config.bucket);
        if let Some(endpoint) = &config.endpoint {
            builder = builder.with_endpoint(endpoint);
        }
        // A builder without a key asks the instance metadata service.
        if let Credentials::Key(AccessKey { id, secret, session_token }) = &config.credentials {
            builder = builder.with_access_key_id(id).with_secret_access_key(&secret.0);
            if let Some(token) = session_token {
                builder = builder.with_token(&token.0);
            }
        }
        let folder = Key::parse(&config.folder).map_err(plain).context("bad S3 folder")?;
        let client = builder.build().map_err(plain).context("bad S3 settings")?;
        Ok(Self { client, name: config.bucket.clone(), folder })
    }

    fn key(&self, name: &str) -> anyhow::Result<Key> {
        Key::parse(format!("{}/{name}", self.folder)).map_err(plain)
    }

    /// The `s3://` URL of a snapshot.
    pub fn url(&self, name: &str) -> String {
        let separator = if self.folder.is_root() { "" } else { "/" };
        format!("s3://{}/{}{separator}{name}", self.name, self.folder)
    }

    /// The snapshots in the folder, by their extension.
    #[tasks::boxed]
    pub async fn list(&self) -> anyhow::Result<Vec<Listed>> {
        let found = self.client.list_with_delimiter(Some(&self.folder)).await.map_err(plain);
        let found = found.with_context(|| format!("cannot list {}", self.url("")))?;
        let listed = found.objects.iter().filter_map(|object| {
            let name =
                object.location.filename().filter(|name| name.ends_with(archive::EXTENSION))?;
            let created = Timestamp::from_second(object.last_modified.timestamp()).ok()?;
            Some(Listed { name: name.into(), location: self.url(name), size: object.size, created })
        });
        Ok(listed.collect())
    }

    /// Uploads a file. The object appears whole or not at all.
    #[tasks::boxed]
    pub async fn upload(&self, path: &Path, name: &str) -> anyhow::Result<()> {
        let upload = async {
            let mut file = tokio::fs::File::open(path).await?;
            let key = self.key(name)?;
            if file.metadata().await?.len() <= PART_BYTES {
                let whole = read_part(&mut file).await?;
                return self.client.put(&key, whole.into()).await.map(drop).map_err(plain);
            }
            let mut upload = self.client.put_multipart(&key).await.map_err(plain)?;
            let sent = send_parts(&mut file, &mut *upload).await;
            if sent.is_err() {
                // Parts cost money; the first error is the one to report.
                let _ = upload.abort().await;
            }
            sent
        };
        upload.await.with_context(|| format!("cannot upload {}", self.url(name)))
    }

    /// Downloads a snapshot into `file`.
    #[tasks::boxed]
    pub async fn download(&self, name: &str, file: &mut std::fs::File) -> anyhow::Result<()> {
        let download = async {
            let key = self.key(name)?;
            let size = self.client.head(&key).await.map_err(plain)?.size;
            for start in (0..size.div_ceil(PART_BYTES)).map(|nth| nth * PART_BYTES) {
                let part = self.client.get_range(&key, start..size.min(start + PART_BYTES)).await;
                file.write_all(&part.map_err(plain)?)?;
            }
            anyhow::Ok(())
        };
        download.await.with_context(|| format!("cannot download {}", self.url(name)))
    }

    /// Deletes a snapshot.
    #[tasks::boxed]
    pub async fn delete(&self, name: &str) -> anyhow::Result<()> {
        let deleted = self.client.delete(&self.key(name)?).await.map_err(plain);
        deleted.with_context(|| format!("cannot delete {}", self.url(name)))
    }
}

fn read_ca(path: &Path) -> anyhow::Result<Vec<Certificate>> {
    let pem = std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    let pem = base::text::decode_lossy(&pem);
    let found = Certificate::from_pem_bundle(pem.as_bytes()).ok().filter(|all| !all.is_empty());
    found.with_context(|| format!("{} holds no certificate in PEM", path.display()))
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

/// An error of the client in one line. Its causes repeat each other, and servers answer in XML.
fn plain(error: impl std::error::Error) -> anyhow::Error {
    let mut text = error.to_string();
    for cause in std::iter::successors(error.source(), |cause| cause.source()) {
        let cause = cause.to_string();
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    let element = |name: &str| {
        let (_, rest) = text.split_once(&format!("<{name}>"))?;
        Some(rest.split_once('<')?.0)
    };
    match (element("Code"), element("Message")) {
        (Some(code), Some(message)) => anyhow!("the server answers {code}: {message}"),
        _ => anyhow!("{}", Vec::from_iter(text.split_whitespace()).join(" ")),
    }
}
