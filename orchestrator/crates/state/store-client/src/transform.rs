//! Transforms the values below some prefixes on their way to and from the store, as encryption at
//! rest does.
//!
//! Every put, read and watch event of a [`Store`](super::Store) passes here, so no reader can
//! forget it. Other keys cost a comparison with each prefix. Compares are not transformed:
//! [`Txn::when_value`](super::Txn::when_value) sees the stored bytes.

use std::sync::Arc;

use bytes::Bytes;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;

use super::{Entry, StoreError, WatchBatch};

/// Converts between a value and its stored form, like `value.Transformer` of `k8s.io/apiserver`.
/// An error fails the whole call with [`StoreError::Refused`].
pub trait Transformer: std::fmt::Debug + Send + Sync {
    /// The stored form of the value of `key`.
    fn transform_to_storage(&self, key: &[u8], value: Bytes) -> Result<Bytes, String>;

    /// The value of `key`, from its stored form. Empty values are not passed here.
    fn transform_from_storage(&self, key: &[u8], stored: Bytes) -> Result<Bytes, String>;
}

/// Transformers, each with the prefix that it applies to. The last that applies is used.
#[derive(Debug, Clone, Default)]
pub(super) struct Transform(Arc<[(Bytes, Arc<dyn Transformer>)]>);

impl Transform {
    pub(super) fn with(&self, prefix: Bytes, transformer: Arc<dyn Transformer>) -> Self {
        Self(self.0.iter().cloned().chain([(prefix, transformer)]).collect())
    }

    fn of(&self, key: &[u8]) -> Option<&dyn Transformer> {
        self.0.iter().rfind(|(prefix, _)| key.starts_with(prefix)).map(|(_, it)| &**it)
    }

    /// Gives the puts of a transaction their stored form.
    pub(super) fn write(&self, txn: &mut pb::TxnRequest) -> Result<(), StoreError> {
        for operation in txn.success.iter_mut().chain(&mut txn.failure) {
            if let Some(Request::RequestPut(put)) = &mut operation.request
                && let Some(transformer) = self.of(&put.key)
            {
                let stored = transformer.transform_to_storage(&put.key, put.value.clone());
                put.value = stored.map_err(StoreError::Refused)?;
            }
        }
        Ok(())
    }

    /// Replaces the stored form of an entry by its value.
    pub(super) fn read(&self, entry: &mut Entry) -> Result<(), StoreError> {
        // Deletions and reads of keys alone carry no value.
        if !entry.value.is_empty()
            && let Some(transformer) = self.of(&entry.key)
        {
            let value = transformer.transform_from_storage(&entry.key, entry.value.clone());
            entry.value = value.map_err(StoreError::Refused)?;
        }
        Ok(())
    }

    /// [`Self::read`] for a batch. An unreadable previous value counts as compacted, so that its
    /// replacement or deletion gets through.
    pub(super) fn read_events(&self, mut batch: WatchBatch) -> Result<WatchBatch, StoreError> {
        for event in &mut batch.events {
            self.read(&mut event.entry)?;
            event.prev.take_if(|prev| self.read(prev).is_err());
        }
        Ok(batch)
    }
}
