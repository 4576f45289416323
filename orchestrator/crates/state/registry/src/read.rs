//! Reading one object, or a whole list into memory.

use super::options::{List, ListOptions};
use super::{Encoded, Item, Registry, WireFormat, codec, item, key};
use api::{Key, Kind, Object, Status};
use store_client::Entry;

/// The result of [`Registry::get_as`].
#[derive(Debug)]
pub enum Fetched {
    /// The whole body of the response.
    Transcoded(Vec<u8>),
    /// The object needed a conversion, or another server wrote it.
    Parsed(Object),
}

impl Registry {
    /// One object.
    #[tasks::boxed]
    pub async fn get(&self, kind: &Kind, key: &Key) -> Result<Object, Status> {
        let entry = self.entry(kind, key).await?;
        self.present(kind, codec::decode(&entry)?).await
    }

    /// [`Self::get`] for a caller that passes the object on: it is parsed only if it must be.
    #[tasks::boxed]
    pub async fn get_item(&self, kind: &Kind, key: &Key) -> Result<Item, Status> {
        let entry = self.entry(kind, key).await?;
        match Encoded::stored(kind, &entry) {
            Some(encoded) => Ok(Item::Encoded(encoded)),
            None => self.present(kind, codec::decode(&entry)?).await.map(Item::Decoded),
        }
    }

    /// [`Self::get_item`] for a caller that knows the client's format: the stored text is read once.
    #[doc(hidden)]
    #[tasks::boxed]
    pub async fn get_as(
        &self,
        kind: &Kind,
        key: &Key,
        format: WireFormat,
    ) -> Result<Fetched, Status> {
        let entry = self.entry(kind, key).await?;
        match item::response(kind, &entry, format) {
            Some(body) => Ok(Fetched::Transcoded(body)),
            None => Box::pin(self.present(kind, codec::decode(&entry)?)).await.map(Fetched::Parsed),
        }
    }

    pub(super) async fn entry(&self, kind: &Kind, key: &Key) -> Result<Entry, Status> {
        super::check_scope(kind, key)?;
        let found = self.store().get(key::object(kind, key)).await;
        found
            .map_err(|error| codec::store_error(&error))?
            .ok_or_else(|| Status::not_found(kind, &key.name))
    }

    /// The objects of a kind, in one namespace or in all. For lists whose length a client decides,
    /// [`Registry::listing`] gives one object after another.
    #[tasks::boxed]
    pub async fn list(
        &self,
        kind: &Kind,
        namespace: Option<&str>,
        options: &ListOptions,
    ) -> Result<List, Status> {
        let mut listing = self.listing(kind, namespace, options).await?;
        let mut items = Vec::new();
        while let Some(object) = listing.next().await? {
            items.push(object);
        }
        let end = listing.end().expect("the listing has been read to its end").clone();
        Ok(List { items, end })
    }
}
