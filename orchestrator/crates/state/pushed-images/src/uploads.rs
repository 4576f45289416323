//! Uploads of blobs: whole, in chunks, or as a mount from another repository.
//!
//! An open upload is a file and an entry in the memory of one master. Behind the `kubernetes` Service
//! its next request may reach another master, which then takes the upload over with its bytes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::header::{CONTENT_LENGTH, CONTENT_RANGE, LOCATION, RANGE};
use http::{HeaderName, Method, Response, StatusCode};
use hyper::body::Incoming;
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

use crate::digest::{Blob, Digest};
use crate::disk::{self, Spool, Writer};
use crate::limits::{UPLOAD_IDLE_WHEN_FULL, UPLOADS_MAX};
use crate::records::{Namespace, Repository};
use crate::respond::{Body, Error, Reply};
use crate::route::{RepositoryPath, chunk_range};
use crate::{Call, ImageRegistry};
use streams::shares::{Owner, Pool, Share};

const UPLOAD_ID: HeaderName = HeaderName::from_static("docker-upload-uuid");
/// The repositories that are tried for a mount that names none.
const SOURCES_MAX: usize = 4;

/// The open uploads of this master, by id.
pub(crate) struct Uploads {
    open: Mutex<BTreeMap<String, Upload>>,
    /// By namespace.
    shares: Arc<Pool>,
}

struct Upload {
    /// The prefix of its repository's records.
    repository: String,
    spool: Arc<tokio::sync::Mutex<Spool>>,
    size: u64,
    /// The bytes of its namespace's content when it began.
    stored_bytes: u64,
    last_used: Instant,
    _share: Share,
}

impl Default for Uploads {
    fn default() -> Self {
        Self {
            open: Mutex::default(),
            shares: Pool::new(UPLOADS_MAX, "uploads that a master keeps open"),
        }
    }
}

impl Uploads {
    /// Drops the uploads that have been idle for so long, of the repositories below a prefix.
    pub(crate) fn expire(&self, prefix: &str, idle: Duration) {
        let is_over = |_: &String, upload: &mut Upload| {
            upload.repository.starts_with(prefix)
                && upload.last_used.elapsed() >= idle
                && upload.spool.try_lock().is_ok()
        };
        // Their files are removed outside the lock.
        let _expired = Vec::from_iter(self.open.lock().extract_if(.., is_over));
    }

    fn share(&self, namespace: &Namespace) -> Result<Share, Error> {
        let owner = Owner::Namespace(namespace.name.clone());
        let after_expiry = |_| {
            self.expire(&namespace.prefix, UPLOAD_IDLE_WHEN_FULL);
            self.shares.take(&owner, 1)
        };
        Ok(self.shares.take(&owner, 1).or_else(after_expiry)?)
    }

    /// The access to an upload for one request; `None` if this master does not have it.
    fn writer(&self, id: &str, repository: &str) -> Result<Option<Writer>, Error> {
        let mut open = self.open.lock();
        let Some(upload) = open.get_mut(id).filter(|upload| upload.repository == repository) else {
            return Ok(None);
        };
        upload.last_used = Instant::now();
        Arc::clone(&upload.spool).try_lock_owned().map(Some).map_err(|_| {
            let why = "another request is writing to this upload";
            Error::new(StatusCode::CONFLICT, "BLOB_UPLOAD_INVALID", why)
        })
    }

    /// Lets an upload grow, unless it and the others of its namespace would exceed the limit.
    fn grow(&self, id: &str, size: u64, namespace: &Namespace) -> Result<(), Error> {
        let mut open = self.open.lock();
        let others = open.iter().filter(|(other, upload)| {
            *other != id && upload.repository.starts_with(&namespace.prefix)
        });
        let others: u64 = others.map(|(_, upload)| upload.size).sum();
        let upload = open.get_mut(id).ok_or_else(Error::unknown_upload)?;
        namespace.check_bytes(size.saturating_add(upload.stored_bytes + others))?;
        (upload.size, upload.last_used) = (size, Instant::now());
        Ok(())
    }

    pub(crate) fn close(&self, id: &str) {
        let _closed = self.open.lock().remove(id);
    }

    /// Gives an upload up to another master, and returns its bytes.
    pub(crate) fn hand_over(&self, id: &str, repository: &str) -> Result<Body, Error> {
        let writer = self.writer(id, repository)?.ok_or_else(Error::unknown_upload)?;
        self.close(id);
        Ok(writer.stream()?)
    }
}

impl ImageRegistry {
    /// `POST blobs/uploads/`
    #[tasks::boxed]
    pub(crate) async fn start_upload(
        &self,
        call: &mut Call<'_>,
        repository: &Repository,
    ) -> Result<Response<Body>, Error> {
        self.require_capable_masters().await?;
        if let Some(digest) = call.parameter("mount")
            && let Some(blob) =
                self.find_mountable(call, repository, &Digest::parse(&digest)?).await?
        {
            return self.add_blob(repository, blob).await;
        }
        let digest = call.parameter("digest").as_deref().map(Digest::parse).transpose()?;
        let id = disk::random_id();
        let writer = self.open_upload(&id, repository, content_length(call)).await?;
        match digest {
            Some(digest) => self.finish_upload(call, repository, &id, writer, &digest).await,
            None => Ok(progress(StatusCode::ACCEPTED, repository, &id, 0)),
        }
    }

    /// Any request for `blobs/uploads/ID`.
    #[tasks::boxed]
    pub(crate) async fn continue_upload(
        &self,
        call: &mut Call<'_>,
        repository: &Repository,
        id: &str,
    ) -> Result<Response<Body>, Error> {
        let writer = match self.uploads.writer(id, &repository.prefix())? {
            Some(writer) => writer,
            None => self.take_over(id, repository).await?,
        };
        let size = writer.size();
        if let Some(header) = call.header(CONTENT_RANGE) {
            let fits = chunk_range(header).is_some_and(|range| range.start == size);
            if !fits {
                return Ok(progress(StatusCode::RANGE_NOT_SATISFIABLE, repository, id, size));
            }
        }
        match call.head.method {
            Method::GET | Method::HEAD => {
                Ok(progress(StatusCode::NO_CONTENT, repository, id, size))
            }
            Method::DELETE => {
                self.uploads.close(id);
                Ok(Reply::new(StatusCode::NO_CONTENT).empty())
            }
            Method::PATCH => {
                let writer = self.append(call, repository, id, writer).await?;
                Ok(progress(StatusCode::ACCEPTED, repository, id, writer.size()))
            }
            Method::PUT => {
                let digest = Digest::parse(&call.parameter("digest").unwrap_or_default())?;
                self.finish_upload(call, repository, id, writer, &digest).await
            }
            _ => Err(Error::no_such_method()),
        }
    }

    /// Opens an upload, if its namespace and the disk have room for `expected_bytes`.
    #[tasks::boxed]
    pub(crate) async fn open_upload(
        &self,
        id: &str,
        repository: &Repository,
        expected_bytes: u64,
    ) -> Result<Writer, Error> {
        let namespace = &repository.namespace;
        let share = self.uploads.share(namespace)?;
        let stored_bytes = self
            .with_usage(namespace, |usage| usage.admit(namespace, expected_bytes.max(1)))
            .await??;
        let writer = self.disk.spool(expected_bytes).await?;
        let upload = Upload {
            repository: repository.prefix(),
            spool: Arc::clone(OwnedMutexGuard::mutex(&writer)),
            size: 0,
            stored_bytes,
            last_used: Instant::now(),
            _share: share,
        };
        self.uploads.open.lock().insert(id.to_owned(), upload);
        Ok(writer)
    }

    /// Appends the body of a request. One that names its length is refused before it is read.
    async fn append(
        &self,
        call: &mut Call<'_>,
        repository: &Repository,
        id: &str,
        writer: Writer,
    ) -> Result<Writer, Error> {
        let size = writer.size().saturating_add(content_length(call));
        self.uploads
            .grow(id, size, &repository.namespace)
            .inspect_err(|_| self.uploads.close(id))?;
        self.receive(call.body, repository, id, writer).await
    }

    /// Only an upload whose sender has failed can be resumed. One that does not fit frees its room.
    async fn receive(
        &self,
        body: &mut Incoming,
        repository: &Repository,
        id: &str,
        writer: Writer,
    ) -> Result<Writer, Error> {
        let admit = |size| self.uploads.grow(id, size, &repository.namespace);
        disk::receive(writer, body, &admit).await.inspect_err(|error| {
            if error.code != "BLOB_UPLOAD_INVALID" {
                self.uploads.close(id);
            }
        })
    }

    async fn finish_upload(
        &self,
        call: &mut Call<'_>,
        repository: &Repository,
        id: &str,
        writer: Writer,
        digest: &Digest,
    ) -> Result<Response<Body>, Error> {
        let writer = self.append(call, repository, id, writer).await?;
        self.uploads.close(id);
        let blob = disk::commit(writer, digest).await?;
        self.replicate(std::slice::from_ref(&blob)).await?;
        self.add_blob(repository, blob).await
    }

    /// Fetches an upload from the master that has it.
    async fn take_over(&self, id: &str, repository: &Repository) -> Result<Writer, Error> {
        let path = format!("/v2/_masters/uploads/{id}?repository={}", repository.prefix());
        let found = self.ask_others(Method::POST, &path, None).await?;
        let mut body = found.ok_or_else(Error::unknown_upload)?;
        let writer = self.open_upload(id, repository, 0).await?;
        self.receive(&mut body, repository, id, writer).await
    }

    /// The blob, on a majority of masters, if a repository that the user may read has it: the one that
    /// the request names, or else any of the same namespace. Otherwise the client uploads it, and
    /// learns nothing about other repositories.
    async fn find_mountable(
        &self,
        call: &Call<'_>,
        target: &Repository,
        digest: &Digest,
    ) -> Result<Option<Blob>, Error> {
        let sources = match call.parameter("from") {
            Some(from) => vec![from],
            None => {
                let holders =
                    self.with_usage(&target.namespace, |usage| usage.holders.get(digest).cloned());
                let path = |name| format!("{}/{name}", target.namespace.name);
                holders.await?.into_iter().flatten().take(SOURCES_MAX).map(path).collect()
            }
        };
        for path in sources.iter().filter_map(|source| RepositoryPath::parse(source).ok()) {
            if call.require("get", &path.namespace, &path.name).await.is_ok()
                && let Some(namespace) = self.namespace(&path.namespace).await?
                && let Some(size) = self.blob_size(&Repository { path, namespace }, digest).await?
            {
                let blob = Blob { digest: digest.clone(), size };
                return Ok(self.replicate(std::slice::from_ref(&blob)).await.ok().map(|()| blob));
            }
        }
        Ok(None)
    }
}

fn content_length(call: &Call<'_>) -> u64 {
    call.header(CONTENT_LENGTH).and_then(|length| length.parse().ok()).unwrap_or(0)
}

/// Tells the client where to go on, and from which byte.
fn progress(status: StatusCode, repository: &Repository, id: &str, size: u64) -> Response<Body> {
    Reply::new(status)
        .header(LOCATION, format_args!("/v2/{}/blobs/uploads/{id}", repository.path.text))
        .header(RANGE, format_args!("0-{}", size.saturating_sub(1)))
        .header(UPLOAD_ID, id)
        .empty()
}
