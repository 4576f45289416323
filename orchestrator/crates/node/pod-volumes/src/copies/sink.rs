//! A volume of this node as a sink.
//!
//! The files of a full image may not fit into a new one of the same size: one that has grown keeps
//! the small journal of its first size. So an image that fills during a copy is enlarged a little,
//! and the step is repeated.

use std::path::PathBuf;
use std::sync::Arc;

use super::at;
use super::gate::Permit;
use crate::local_path;
use tasks::run_blocking;
use volume_files::remote::Target;
use volume_files::{
    Chunk, ChunkId, DirectorySink, Error, ErrorKind, Listing, Reserve, Result, Sink, async_trait,
};

/// A volume that exists, and that nothing else uses until this is dropped.
pub(super) struct Destination {
    pub(super) data_dir: PathBuf,
    pub(super) target: Target,
    /// The folder with the volume's files.
    pub(super) path: PathBuf,
    pub(super) reserve: Reserve,
    pub(super) index_file: PathBuf,
    pub(super) _filling: Permit,
}

impl Destination {
    async fn open(self: &Arc<Self>) -> Result<DirectorySink> {
        let sink = DirectorySink::open(&self.path, self.reserve.clone()).await?;
        Ok(sink.with_index(self.index_file.clone()).holding(Arc::clone(self)))
    }

    /// Enlarges the volume if `error` comes from a full image. Otherwise it returns the error.
    async fn enlarge_after(self: &Arc<Self>, error: Error) -> Result<()> {
        let (ErrorKind::NoSpace, Some(size)) = (error.kind, self.target.size) else {
            return Err(error);
        };
        let this = Arc::clone(self);
        run_blocking(move || {
            let name = &this.target.directory;
            let failed = |error| at(name, error);
            if local_path::enlarge_if_full(&this.data_dir, name, size).map_err(failed)? {
                return Ok(());
            }

            // No other disk would help a volume that is too small.
            let is_too_small = local_path::is_full(&this.data_dir, name).map_err(failed)?;
            Err(if is_too_small { Error { kind: ErrorKind::TooLarge, ..error } } else { error })
        })
        .await
    }
}

pub(super) struct VolumeSink {
    destination: Arc<Destination>,
    /// The sink that writes the files; `None` after a failure.
    directory: Option<DirectorySink>,
    /// The listing of the current round, kept to begin that round again.
    listing: Option<Arc<Listing>>,
}

impl VolumeSink {
    pub(super) async fn open(destination: Destination) -> Result<Self> {
        let destination = Arc::new(destination);
        Ok(Self { directory: Some(destination.open().await?), destination, listing: None })
    }

    fn directory(&mut self) -> Result<&mut DirectorySink> {
        self.directory.as_mut().ok_or_else(|| Error::invalid("the copy has failed"))
    }

    /// If a larger image helps against `error`, begins the round again in one, and returns the chunks
    /// that it lacks. Otherwise it returns the error.
    async fn recover(&mut self, mut error: Error) -> Result<Vec<ChunkId>> {
        let Some(listing) = self.listing.clone() else { return Err(error) };
        loop {
            // Some nodes can grow an image only while nothing in it is open.
            self.directory = None;
            self.destination.enlarge_after(error).await?;

            let directory = self.directory.insert(self.destination.open().await?);
            match directory.begin(Arc::clone(&listing)).await {
                Ok(missing) => return Ok(missing),
                Err(next) => error = next,
            }
        }
    }
}

#[async_trait]
impl Sink for VolumeSink {
    async fn begin(&mut self, listing: Arc<Listing>) -> Result<Vec<ChunkId>> {
        self.listing = Some(Arc::clone(&listing));
        match self.directory()?.begin(listing).await {
            Ok(missing) => Ok(missing),
            Err(error) => self.recover(error).await,
        }
    }

    async fn write(&mut self, chunks: Vec<Chunk>) -> Result<()> {
        while let Err(error) = self.directory()?.write(chunks.clone()).await {
            self.recover(error).await?;
        }
        Ok(())
    }

    async fn commit(&mut self) -> Result<()> {
        while let Err(error) = self.directory()?.commit().await {
            self.recover(error).await?;
        }
        Ok(())
    }

    async fn suspend(&mut self) -> Result<()> {
        self.directory()?.suspend().await
    }
}
