//! The master's end of a connection.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;

use super::{
    Channel, DirectoryStatus, ListingHead, Request, Response, Stream, Target, UNKNOWN_MESSAGE,
};
use crate::{
    Chunk, ChunkId, Error, ErrorKind, Listing, OnProgress, Progress, Result, Sink, Source, Summary,
    codec,
};

const SILENCE_MAX: Duration = Duration::from_secs(30);

/// A connection to a node, for one use.
pub struct Connection {
    channel: Channel,
    place: String,
}

impl Connection {
    /// `place` names the node in errors.
    pub fn new(stream: Box<dyn Stream>, place: String) -> Self {
        Self { channel: Channel { stream, silence_max: SILENCE_MAX }, place }
    }

    /// What the node knows of a directory.
    #[tasks::boxed]
    pub async fn status(self, directory: &str) -> Result<DirectoryStatus> {
        self.ask_status(directory.into(), None).await
    }

    /// As [`Self::status`], after the node has taken a missing directory back from its trash.
    #[tasks::boxed]
    pub async fn undelete(self, directory: &str, claim_uid: &str) -> Result<DirectoryStatus> {
        self.ask_status(directory.into(), Some(claim_uid.into())).await
    }

    async fn ask_status(
        mut self,
        directory: String,
        undelete: Option<String>,
    ) -> Result<DirectoryStatus> {
        match self.call(Request::Status { directory, undelete }, &[], &|_| {}).await? {
            (Response::Status(status), _) => Ok(status),
            _ => Err(self.unexpected()),
        }
    }

    /// See [`Directories::size`](super::Directories::size).
    #[tasks::boxed]
    pub async fn size(self, directory: &str) -> Result<u64> {
        self.ask_bytes(Request::Size { directory: directory.into() }).await
    }

    /// See [`Directories::room`](super::Directories::room).
    #[tasks::boxed]
    pub async fn room(self, wanted: u64) -> Result<u64> {
        self.ask_bytes(Request::Room { wanted }).await
    }

    async fn ask_bytes(mut self, request: Request) -> Result<u64> {
        match self.call(request, &[], &|_| {}).await? {
            (Response::Bytes(bytes), _) => Ok(bytes),
            _ => Err(self.unexpected()),
        }
    }

    /// See [`Directories::rename`](super::Directories::rename).
    #[tasks::boxed]
    pub async fn rename(mut self, directory: &str, to: &str) -> Result<()> {
        let request = Request::Rename { directory: directory.into(), to: to.into() };
        self.run(request, &[]).await.map(drop)
    }

    /// Opens a directory as a source.
    #[tasks::boxed]
    pub async fn source(mut self, directory: &str, pause_max: Duration) -> Result<Box<dyn Source>> {
        self.run(Request::OpenSource { directory: directory.into(), pause_max }, &[]).await?;
        Ok(Box::new(self) as Box<dyn Source>)
    }

    /// Opens directories as one source, for [`copy_set`](crate::copy_set). Fails with
    /// [`ErrorKind::Unsupported`] if the node can only copy them one by one.
    #[tasks::boxed]
    pub async fn source_of_set(
        mut self,
        directories: Vec<String>,
        pause_max: Duration,
    ) -> Result<Box<dyn Source>> {
        match self.run(Request::OpenSet { directories, pause_max }, &[]).await {
            Ok(_) => Ok(Box::new(self) as Box<dyn Source>),
            Err(error) if error.message.contains(UNKNOWN_MESSAGE) => {
                Err(Error { kind: ErrorKind::Unsupported, ..error })
            }
            Err(error) => Err(error),
        }
    }

    /// Opens a directory as a sink.
    #[tasks::boxed]
    pub async fn sink(mut self, target: &Target) -> Result<Box<dyn Sink>> {
        self.run(Request::OpenSink(target.clone()), &[]).await?;
        Ok(Box::new(self) as Box<dyn Sink>)
    }

    /// Has the node copy one of its directories to another.
    #[tasks::boxed]
    pub async fn copy_within(
        mut self,
        directory: &str,
        target: &Target,
        pause_max: Duration,
        on_progress: &(dyn Fn(Progress) + Send + Sync),
    ) -> Result<Summary> {
        let directory = directory.into();
        let target = target.clone();
        match self
            .call(Request::CopyWithin { directory, target, pause_max }, &[], on_progress)
            .await?
        {
            (Response::Copied(summary), _) => Ok(summary),
            _ => Err(self.unexpected()),
        }
    }

    async fn call(
        &mut self,
        request: Request,
        payload: &[u8],
        on_progress: OnProgress<'_>,
    ) -> Result<(Response, Bytes)> {
        let exchange = async {
            self.channel.send(&request, payload).await?;
            loop {
                match self.channel.receive().await? {
                    (Response::Working(progress), _) => progress.into_iter().for_each(on_progress),
                    (Response::Failed(error), _) => return Err(error),
                    answer => return Ok(answer),
                }
            }
        };
        exchange.await.map_err(|error| error.context(&self.place))
    }

    /// A request whose answer is only a payload.
    async fn run(&mut self, request: Request, payload: &[u8]) -> Result<Bytes> {
        match self.call(request, payload, &|_| {}).await? {
            (Response::Done, payload) => Ok(payload),
            _ => Err(self.unexpected()),
        }
    }

    fn unexpected(&self) -> Error {
        Error::invalid("its answer does not fit the request").context(&self.place)
    }
}

#[async_trait]
impl Source for Connection {
    async fn list(&mut self) -> Result<Arc<Listing>> {
        match self.call(Request::List, &[], &|_| {}).await? {
            (Response::Listing(head), entries) => Ok(Arc::new(head.join(entries).await?)),
            _ => Err(self.unexpected()),
        }
    }

    async fn read(&mut self, chunks: &[ChunkId]) -> Result<Vec<Chunk>> {
        codec::decode_chunks(&self.run(Request::Read, &codec::encode_ids(chunks)).await?)
    }

    async fn keep_alive(&mut self) -> Result<()> {
        self.run(Request::Ping, &[]).await.map(drop)
    }
}

#[async_trait]
impl Sink for Connection {
    async fn begin(&mut self, listing: Arc<Listing>) -> Result<Vec<ChunkId>> {
        let (head, entries) = ListingHead::split(listing).await?;
        codec::decode_ids(&self.run(Request::Begin(head), &entries).await?)
    }

    async fn write(&mut self, chunks: Vec<Chunk>) -> Result<()> {
        self.run(Request::Write, &codec::encode_chunks(&chunks)).await.map(drop)
    }

    async fn suspend(&mut self) -> Result<()> {
        self.run(Request::Suspend, &[]).await.map(drop)
    }

    async fn commit(&mut self) -> Result<()> {
        self.run(Request::Commit, &[]).await.map(drop)
    }

    async fn keep_alive(&mut self) -> Result<()> {
        self.run(Request::Ping, &[]).await.map(drop)
    }
}
