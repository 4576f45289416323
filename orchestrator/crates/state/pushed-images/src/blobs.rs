//! Sends content, and adds and removes the records of blobs.

use std::io;
use std::ops::Range;

use http::header::{
    ACCEPT_RANGES, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, ETAG, LOCATION, RANGE,
};
use http::{Method, Response, StatusCode};
use http_body_util::{BodyExt as _, StreamBody};

use crate::contents::Name;
use crate::digest::{Blob, Digest};
use crate::limits::ATTEMPTS_MAX;
use crate::records::{self, Repository};
use crate::respond::{self, Body, CONTENT_DIGEST, Error, Reply};
use crate::route::requested_range;
use crate::{Call, ImageRegistry};

pub(crate) const OCTET_STREAM: &str = "application/octet-stream";

impl ImageRegistry {
    /// `GET` and `HEAD blobs/DIGEST`
    #[tasks::boxed]
    pub(crate) async fn get_blob(
        &self,
        call: &Call<'_>,
        repository: &Repository,
        digest: Digest,
    ) -> Result<Response<Body>, Error> {
        let size = self.blob_size(repository, &digest).await?;
        let size = size.ok_or_else(|| unknown(repository, &digest))?;
        if call.is_head() {
            self.postpone_collection(repository, &Name::Blob(digest.clone())).await?;
        }
        self.send(call, &Blob { digest, size }, OCTET_STREAM).await
    }

    /// Answers with content that has a record. If no master has it, the answer is 404, so that the
    /// next push brings it again.
    #[tasks::boxed]
    pub(crate) async fn send(
        &self,
        call: &Call<'_>,
        blob: &Blob,
        media_type: &str,
    ) -> Result<Response<Body>, Error> {
        let range = requested_range(call.header(RANGE).unwrap_or_default(), blob.size)?;
        let range = range.filter(|_| !call.is_head());
        // A node asks by HEAD whether it may use its own copy, for which the record is enough.
        let body = match call.user.node() {
            Some(_) if call.is_head() => Body::default(),
            _ => self.open(blob, range.clone(), call.head.method.clone()).await?,
        };
        let reply = match &range {
            Some(Range { start, end }) => Reply::new(StatusCode::PARTIAL_CONTENT)
                .header(CONTENT_RANGE, format_args!("bytes {start}-{}/{}", end - 1, blob.size))
                .header(CONTENT_LENGTH, end - start),
            None => Reply::new(StatusCode::OK).header(CONTENT_LENGTH, blob.size),
        };
        let reply = reply
            .header(CONTENT_TYPE, media_type)
            .header(CONTENT_DIGEST, &blob.digest)
            .header(ETAG, format_args!("\"{}\"", blob.digest))
            .header(ACCEPT_RANGES, "bytes");
        // The API server takes the length of an answer to HEAD from a body that knows its own.
        let unknown_length = || StreamBody::new(futures_util::stream::empty::<io::Result<_>>());
        Ok(reply.body(if call.is_head() { unknown_length().boxed_unsync() } else { body }))
    }

    /// Content from this master's disk, or else from another master.
    pub(crate) async fn open(
        &self,
        blob: &Blob,
        range: Option<Range<u64>>,
        method: Method,
    ) -> Result<Body, Error> {
        if let Some(body) = self.disk.read(blob, range.clone()).await? {
            return Ok(body);
        }
        self.replicas.is_behind.notify_one();
        self.open_elsewhere(blob, range, method).await.map(respond::relayed)
    }

    /// Records a blob that a majority of masters has just confirmed.
    #[tasks::boxed]
    pub(crate) async fn add_blob(
        &self,
        repository: &Repository,
        blob: Blob,
    ) -> Result<Response<Body>, Error> {
        let namespace = &repository.namespace;
        let admitted = self.with_usage(namespace, |usage| {
            usage.admit(
                namespace,
                if usage.holders.contains_key(&blob.digest) { 0 } else { blob.size },
            )
        });
        admitted.await??;

        let key = repository.key(&Name::Blob(blob.digest.clone()));
        let value = blob.size.to_string();
        let record_bytes = key.len() + value.len();
        let written = self.objects.store().txn(records::write().put(key, value)).await?;
        self.usages.add(repository, &blob, record_bytes, written.revision);
        Ok(created(repository, "blobs", &blob.digest).empty())
    }

    /// `DELETE blobs/DIGEST`
    #[tasks::boxed]
    pub(crate) async fn delete_blob(
        &self,
        repository: &Repository,
        digest: Digest,
    ) -> Result<Response<Body>, Error> {
        let names = [Name::Blob(digest.clone())];
        for _ in 0..ATTEMPTS_MAX {
            let (contents, revision) = self.contents(repository).await?;
            contents.blobs.get(&digest).ok_or_else(|| unknown(repository, &digest))?;
            if self.remove(&repository.namespace, &repository.path.name, &names, revision).await? {
                return Ok(Reply::new(StatusCode::ACCEPTED).empty());
            }
        }
        Err(Error::contended())
    }
}

pub(crate) fn created(repository: &Repository, table: &str, digest: &Digest) -> Reply {
    Reply::new(StatusCode::CREATED)
        .header(LOCATION, format_args!("/v2/{}/{table}/{digest}", repository.path.text))
        .header(CONTENT_DIGEST, digest)
}

fn unknown(repository: &Repository, digest: &Digest) -> Error {
    Error::not_found("BLOB_UNKNOWN", format!("{} has no blob {digest}", repository.path.text))
}
