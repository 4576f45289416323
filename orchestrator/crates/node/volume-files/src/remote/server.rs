//! The node's end of a connection.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::io::AsyncReadExt as _;
use tokio::time::timeout;

use super::{Channel, DirectoryStatus, ListingHead, Request, Response, Stream, Target};
use crate::limits::SET_SIZE_MAX;
use crate::{Error, ErrorKind, OnProgress, Result, Sink, Source, codec, copy};

/// A master sends no `Ping` while it waits for one write to its bucket.
const SILENCE_MAX: Duration = Duration::from_secs(600);
const WORKING_PERIOD: Duration = Duration::from_secs(1);

/// The directories of a node, by their names.
#[async_trait]
pub trait Directories: Send + Sync {
    /// Whether it is there, and who uses it.
    async fn status(&self, directory: &str) -> Result<DirectoryStatus>;

    /// Takes it back from the node's trash, if it is missing and the trash has it.
    async fn undelete(&self, _directory: &str, _claim_uid: &str) -> Result<()> {
        Ok(())
    }

    /// The bytes that it takes on the disk. Fails with [`ErrorKind::NotFound`] if it is missing.
    async fn size(&self, _directory: &str) -> Result<u64> {
        Err(unsupported())
    }

    /// The bytes that copies may still write to the disk. The count may stop at `wanted`.
    async fn room(&self, _wanted: u64) -> Result<u64> {
        Err(unsupported())
    }

    /// Ends its sink and gives it the name `to`, unless it is missing or `to` exists.
    async fn rename(&self, _directory: &str, _to: &str) -> Result<()> {
        Err(unsupported())
    }

    /// Opens one or several as a source.
    async fn source(&self, directories: &[String], pause_max: Duration) -> Result<Box<dyn Source>>;

    /// Makes it if it is missing, and opens it as a sink.
    async fn sink(&self, target: &Target) -> Result<Box<dyn Sink>>;
}

fn unsupported() -> Error {
    Error::new(ErrorKind::Unsupported, "these directories can only be read and written")
}

enum Session {
    New,
    Source(Box<dyn Source>),
    Sink(Box<dyn Sink>),
}

/// Answers a master until it leaves or a request fails.
#[tasks::boxed]
pub async fn serve(stream: Box<dyn Stream>, directories: &dyn Directories) {
    let mut channel = Channel { stream, silence_max: SILENCE_MAX };
    let mut session = Session::New;
    let failure = loop {
        if let Err(error) = serve_request(&mut channel, &mut session, directories).await {
            break Response::Failed(error);
        }
    };
    drop(session);
    // It may be gone.
    let _ = timeout(WORKING_PERIOD * 10, channel.send(&failure, &[])).await;
}

async fn serve_request(
    channel: &mut Channel,
    session: &mut Session,
    directories: &dyn Directories,
) -> Result<()> {
    let (request, payload) = channel.receive().await?;
    let progress = Mutex::new(None);
    let on_progress = |latest| *progress.lock() = Some(latest);
    let answered = tokio_util::sync::CancellationToken::new();
    let answering = async {
        let _answered = answered.drop_guard_ref();
        answer(request, payload, session, directories, &on_progress).await
    };
    // It runs beside the work, so a pause never waits for the network. It ends between messages.
    let reporting = async {
        loop {
            tokio::select! {
                () = answered.cancelled() => return Ok(()),
                _ = channel.stream.read_u8() => return Err(Error::other("the master has left")),
                () = tokio::time::sleep(WORKING_PERIOD) => {}
            }
            let latest = *progress.lock();
            channel.send(&Response::Working(latest), &[]).await?;
        }
    };
    // A failed request, too, waits for the end of a report that has begun.
    let (answer, ()) = tokio::try_join!(async { Ok(answering.await) }, reporting)?;
    let (response, payload) = answer?;
    channel.send(&response, &payload).await
}

async fn answer(
    request: Request,
    payload: Bytes,
    session: &mut Session,
    directories: &dyn Directories,
    on_progress: OnProgress<'_>,
) -> Result<(Response, Vec<u8>)> {
    let mut answer = (Response::Done, Vec::new());
    match (request, &mut *session) {
        (Request::Ping, _) => {}
        (Request::Status { directory, undelete }, Session::New) => {
            if let Some(claim_uid) = undelete {
                directories.undelete(&directory, &claim_uid).await?;
            }
            answer.0 = Response::Status(directories.status(&directory).await?);
        }
        (Request::Size { directory }, Session::New) => {
            answer.0 = Response::Bytes(directories.size(&directory).await?);
        }
        (Request::Room { wanted }, Session::New) => {
            answer.0 = Response::Bytes(directories.room(wanted).await?);
        }
        (Request::Rename { directory, to }, Session::New) => {
            directories.rename(&directory, &to).await?;
        }
        (Request::OpenSource { directory, pause_max }, Session::New) => {
            *session = Session::Source(directories.source(&[directory], pause_max).await?);
        }
        (Request::OpenSet { directories: set, pause_max }, Session::New) => {
            if !(1..=SET_SIZE_MAX).contains(&set.len()) {
                let why = format!("one pause takes 1 to {SET_SIZE_MAX} volumes");
                return Err(Error::new(ErrorKind::Unsupported, why));
            }
            *session = Session::Source(directories.source(&set, pause_max).await?);
        }
        (Request::OpenSink(target), Session::New) => {
            *session = Session::Sink(directories.sink(&target).await?);
        }
        (Request::CopyWithin { directory, target, pause_max }, Session::New) => {
            if directory == target.directory {
                return Err(Error::invalid("a directory cannot be copied onto itself"));
            }
            let mut source = directories.source(&[directory], pause_max).await?;
            let mut sink = directories.sink(&target).await?;
            answer.0 = Response::Copied(copy(&mut *source, &mut *sink, on_progress).await?);
        }
        (Request::List, Session::Source(source)) => {
            let (head, entries) = ListingHead::split(source.list().await?).await?;
            answer = (Response::Listing(head), entries);
        }
        (Request::Read, Session::Source(source)) => {
            answer.1 = codec::encode_chunks(&source.read(&codec::decode_ids(&payload)?).await?);
        }
        (Request::Begin(head), Session::Sink(sink)) => {
            answer.1 = codec::encode_ids(&sink.begin(Arc::new(head.join(payload).await?)).await?);
        }
        (Request::Write, Session::Sink(sink)) => {
            sink.write(codec::decode_chunks(&payload)?).await?
        }
        (Request::Suspend, Session::Sink(sink)) => sink.suspend().await?,
        (Request::Commit, Session::Sink(sink)) => {
            sink.commit().await?;
            // Pods may use the directory as soon as the master knows.
            *session = Session::New;
        }
        (request, _) => return Err(Error::invalid(format!("{request:?} is out of order"))),
    }
    Ok(answer)
}
