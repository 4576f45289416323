//! Manifests and tags. An image exists from the transaction that writes its manifest.

use http::header::CONTENT_TYPE;
use http::{HeaderName, Response, StatusCode};

use crate::blobs::created;
use crate::contents::{Contents, Name};
use crate::digest::{Blob, Digest};
use crate::disk::{self, Writer};
use crate::limits::{ATTEMPTS_MAX, MANIFEST_BYTES_MAX};
use crate::manifest::Manifest;
use crate::records::{self, Repository};
use crate::respond::{Body, Error, Reply};
use crate::route::Version;
use crate::{Call, ImageRegistry};
use base::size;

/// Tells a client that the registry keeps the list of referrers itself.
const SUBJECT: HeaderName = HeaderName::from_static("oci-subject");

/// A manifest that is on this master's disk.
struct Received {
    blob: Blob,
    /// Its record, in JSON.
    record: String,
    subject: Option<Digest>,
    /// The records that the repository must have, with the content that they must name.
    parts: Vec<(Name, Blob)>,
}

impl ImageRegistry {
    /// The digest that a tag has now, or the one given.
    pub(crate) async fn resolve(
        &self,
        repository: &Repository,
        version: &Version,
    ) -> Result<Option<Digest>, Error> {
        match version {
            Version::Tag(tag) => self.tag(repository, tag).await,
            Version::Digest(digest) => Ok(Some(digest.clone())),
        }
    }

    /// `GET` and `HEAD manifests/VERSION`
    #[tasks::boxed]
    pub(crate) async fn get_manifest(
        &self,
        call: &Call<'_>,
        repository: &Repository,
        version: Version,
    ) -> Result<Response<Body>, Error> {
        let unknown = || unknown(repository, &version);
        let digest = self.resolve(repository, &version).await?.ok_or_else(unknown)?;
        let record = self.manifest(repository, &digest).await?.ok_or_else(unknown)?;
        if call.is_head() {
            self.postpone_collection(repository, &Name::Manifest(digest.clone())).await?;
        }
        self.send(call, &Blob { digest, size: record.size }, &record.media_type).await
    }

    /// `PUT manifests/VERSION`
    #[tasks::boxed]
    pub(crate) async fn put_manifest(
        &self,
        call: &mut Call<'_>,
        repository: &Repository,
        version: Version,
    ) -> Result<Response<Body>, Error> {
        let tag = match &version {
            Version::Tag(tag) if !image_name::valid_tag(tag) => {
                return Err(Error::invalid("TAG_INVALID", format!("{tag:.140?} is not a tag")));
            }
            Version::Tag(tag) => Some(tag.as_str()),
            Version::Digest(_) => None,
        };
        self.require_capable_masters().await?;
        let received = self.receive_manifest(call, repository, &version).await?;
        for _ in 0..ATTEMPTS_MAX {
            if self.add_manifest(call, repository, &received, tag).await? {
                self.objects.expect_pushed_images();
                if let Some(tag) = tag {
                    self.update_pending_pods(repository, tag).await;
                }
                let reply = created(repository, "manifests", &received.blob.digest);
                return Ok(match received.subject {
                    Some(subject) => reply.header(SUBJECT, subject).empty(),
                    None => reply.empty(),
                });
            }
        }
        Err(Error::contended())
    }

    /// The body goes to the disk first, so that a slow sender holds no memory.
    async fn receive_manifest(
        &self,
        call: &mut Call<'_>,
        repository: &Repository,
        version: &Version,
    ) -> Result<Received, Error> {
        let admit = |bytes| match bytes > MANIFEST_BYTES_MAX {
            true => {
                let why = format!("a manifest may have {}", size::binary(MANIFEST_BYTES_MAX));
                Err(Error::new(StatusCode::PAYLOAD_TOO_LARGE, "SIZE_INVALID", why))
            }
            false => Ok(()),
        };
        let writer = disk::receive(self.disk.spool(0).await?, call.body, &admit).await?;
        let digest = match version {
            Version::Tag(_) => writer.sha256(),
            Version::Digest(digest) => digest.clone(),
        };
        let parsing = self.parsing.acquire().await;
        let read = move || writer.text().map(|text| (text, writer));
        let (text, writer): (_, Writer) = disk::blocking(read).await?;
        let manifest = Manifest::parse(&text, call.header(CONTENT_TYPE).unwrap_or_default())?;
        let record = manifest.record(writer.size());
        let blobs = manifest.blobs().map(|blob| (Name::Blob(blob.digest.clone()), blob));
        let children = manifest.children().map(|blob| (Name::Manifest(blob.digest.clone()), blob));
        let parts = Vec::from_iter(blobs.chain(children));
        drop((text, manifest, parsing));
        // A manifest that is sure to be refused is not kept, even for the time of a pin.
        let mut snapshot = self.snapshot(&repository.namespace.prefix).await?;
        snapshot.check_records(&repository.namespace)?;
        let stored: u64 = snapshot.content().values().sum();
        repository.namespace.check_bytes(stored + writer.size())?;
        let contents = snapshot.repositories.remove(&repository.path.name).unwrap_or_default();
        check_parts(&contents, &parts)?;
        Ok(Received {
            blob: disk::commit(writer, &digest).await?,
            record: serde_json::json!(record).to_string(),
            subject: record.subject,
            parts,
        })
    }

    /// Writes the manifest's record and its tag, unless the repository changes meanwhile.
    async fn add_manifest(
        &self,
        call: &Call<'_>,
        repository: &Repository,
        received: &Received,
        tag: Option<&str>,
    ) -> Result<bool, Error> {
        let (contents, revision) = self.contents(repository).await?;
        check_parts(&contents, &received.parts)?;
        let digest = &received.blob.digest;
        let mut txn = records::write_unless_removed(&repository.namespace, revision)
            .put(repository.key(&Name::Manifest(digest.clone())), received.record.clone());
        if let Some(tag) = tag {
            if contents.tags.get(tag).is_some_and(|former| former != digest) {
                call.require("update", &repository.path.namespace, &repository.path.name).await?;
            }
            let name = Name::Tag(tag.to_owned());
            let known = contents.revisions.get(&name).copied().unwrap_or(0);
            let key = repository.key(&name);
            txn = txn.when_modified_at(key.clone(), known).put(key, digest.to_string());
        }
        // Masters may have joined or lost their disks since the parts were uploaded.
        let parts = received.parts.iter().map(|(_, blob)| blob);
        self.replicate(&Vec::from_iter(parts.chain([&received.blob]).cloned())).await?;
        Ok(self.objects.store().txn(txn).await?.succeeded)
    }

    /// `DELETE manifests/VERSION`. With our parameter `cascade` its parts go at once too.
    #[tasks::boxed]
    pub(crate) async fn delete_manifest(
        &self,
        call: &Call<'_>,
        repository: &Repository,
        version: &Version,
    ) -> Result<Response<Body>, Error> {
        let cascade = call.parameter("cascade").is_some_and(|value| value == "true");
        for attempt in 0..ATTEMPTS_MAX {
            let (contents, revision) = self.contents(repository).await?;
            let names = match contents.removal(version, cascade) {
                Some(names) => Vec::from_iter(names),
                // The attempt before has removed it. Its other parts are garbage now.
                None if attempt > 0 => Vec::new(),
                None => return Err(unknown(repository, version)),
            };
            if self.remove(&repository.namespace, &repository.path.name, &names, revision).await? {
                return Ok(Reply::new(StatusCode::ACCEPTED).empty());
            }
        }
        Err(Error::contended())
    }
}

/// Refuses a manifest that names what was not uploaded to its own repository.
fn check_parts(contents: &Contents, parts: &[(Name, Blob)]) -> Result<(), Error> {
    for (name, Blob { digest, size }) in parts {
        let stored = contents.blob(name).ok_or_else(|| {
            Error::invalid("MANIFEST_BLOB_UNKNOWN", format!("the repository lacks {digest}"))
        })?;
        if stored.size != *size {
            let why = format!("{digest} has {} bytes, not {size}", stored.size);
            return Err(Error::invalid("SIZE_INVALID", why));
        }
    }
    Ok(())
}

fn unknown(repository: &Repository, version: &Version) -> Error {
    let image = match version {
        Version::Tag(tag) => format!("{}:{tag:.128}", repository.path.name),
        Version::Digest(digest) => format!("{}@{digest}", repository.path.name),
    };
    let namespace = &repository.path.namespace;
    Error::not_found(
        "MANIFEST_UNKNOWN",
        format!("namespace {namespace} has no pushed image {image}"),
    )
}
