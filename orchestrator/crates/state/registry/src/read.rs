//! Reading one object, or a whole list into memory.

use super::options::{List, ListOptions};
use super::{Encoded, Item, Registry, codec, key};
use api::{Key, Kind, Object, Status};
use store_client::Entry;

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
