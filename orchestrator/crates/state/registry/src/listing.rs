//! Lists: objects in key order, all of one revision, read piece by piece.
//!
//! A client pages through a long list, and every page is read at the revision of the first, so that
//! together they are one consistent list. The continue token holds that revision and the start key;
//! its format is upstream's, because a client may have got it from another server. When the
//! revision has expired meanwhile, the 410 carries a token that continues at the newest
//! revision, for clients that prefer an inconsistent list to none.
//!
//! A selector is applied here, not in the store: a page of selected objects may take several reads.
//! However long a list is, a [`Listing`] holds one read of it, encoded, and that read is kept small.
//! Each read is served by the watch cache if that has the revision, and else by the store.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use serde_json::json;

use super::cache::{Cache, LONG, Topic};
use super::options::{ListEnd, ListOptions, Match};
use super::{Encoded, Item, Registry, codec, compact, convert, key, summary};
use api::validate::error::Path;
use api::{Key, Kind, Object, Selector, Status};
use store_client::{Entry, Range, RangeResponse, Store, StoreError};

/// Objects in the first read, before their size is known: this many of the largest fit one
/// response.
const FIRST_READ: usize = 32;
/// The most objects in any read: the next objects may be much larger than the previous ones.
const READ_MAX: usize = 250;
/// Target bytes per read, estimated from the size of the previous objects.
const READ_BYTES: usize = 512 << 10;
/// How long a long list waits for a filled watch cache to catch up, before it reads the store.
const CATCH_UP: Duration = Duration::from_secs(10);
const TOKEN_VERSION: &str = "meta.k8s.io/v1";
/// Revision of a token that does not ask for one.
const ANY_REVISION: i64 = -1;
const INCONSISTENT: &str = "The provided continue parameter is too old to display a consistent list \
    result. You can start a new list without the continue parameter, or use the continue token in \
    this response to retrieve the remainder of the results. Continuing with the provided token \
    results in an inconsistent list - objects that were created, modified, or deleted between the \
    time the first chunk was returned and now may show up in the list.";

/// Where a page begins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContinueToken {
    pub revision: i64,
    /// Key below the prefix of the list.
    pub start: String,
}

impl ContinueToken {
    /// The token as clients see it.
    pub fn encode(&self) -> String {
        let json = json!({"v": TOKEN_VERSION, "rv": self.revision, "start": self.start});
        URL_SAFE_NO_PAD.encode(json.to_string())
    }

    /// Parses a token; a malformed one is a 400.
    pub fn decode(text: &str) -> Result<Self, Status> {
        let bad = |why: &str| Status::bad_request(format!("continue key is not valid: {why}"));
        let bytes = URL_SAFE_NO_PAD
            .decode(text.trim_end_matches('='))
            .or_else(|_| STANDARD.decode(text))
            .map_err(|error| bad(&error.to_string()))?;
        let json: serde_json::Value =
            serde_json::from_slice(&bytes).map_err(|error| bad(&error.to_string()))?;

        if json["v"] != TOKEN_VERSION {
            return Err(bad("server does not recognize this encoded version"));
        }
        let revision = json["rv"].as_i64().filter(|rv| *rv == ANY_REVISION || *rv > 0);
        let revision = revision.ok_or_else(|| bad("incorrect encoded start resourceVersion"))?;
        match json["start"].as_str().filter(|start| !start.is_empty()) {
            Some(start) => Ok(Self { revision, start: start.to_owned() }),
            None => Err(bad("encoded start key empty")),
        }
    }
}

/// A list in progress, which yields one object at a time.
#[derive(Debug, Clone)]
pub struct Listing {
    registry: Registry,
    /// The registry's store, or one with the objects of a backup.
    store: Store,
    kind: Kind,
    selector: Selector,
    /// The keys of the list begin with this.
    prefix: String,
    /// Key to read next.
    next: Vec<u8>,
    /// 0 until the first read, which may ask for the newest.
    revision: i64,
    /// The list is a later page of one that began before.
    continued: bool,
    /// Objects still wanted.
    left: usize,
    /// Objects of the next read.
    read: usize,
    /// Objects that were read and not yet filtered.
    waiting: std::vec::IntoIter<Fetched>,
    /// Objects from `next` to the end, for `remainingItemCount`.
    count: i64,
    /// The store has more objects after `waiting`.
    more: bool,
    end: Option<ListEnd>,
    cache: Option<Arc<Cache>>,
    /// The index of the watch cache that has all selected objects.
    topic: Topic,
    /// The topic [implies](Topic::implies) the selector.
    selects_topic: bool,
    /// The list is for a client, so objects from the store need not be parsed.
    encoded: bool,
    /// Summaries stand for the objects, also before the selector.
    summaries: bool,
}

#[derive(Debug, Clone)]
enum Fetched {
    Stored(Entry),
    Cached(Bytes, Arc<Encoded>),
}

impl Registry {
    /// Begins to list the objects of a kind, in one namespace or in all.
    pub async fn listing(
        &self,
        kind: &Kind,
        namespace: Option<&str>,
        options: &ListOptions,
    ) -> Result<Listing, Status> {
        self.listing_at(kind, namespace, options, None).await
    }

    /// [`Self::listing`], or with `past` the same at that revision, even if it has expired.
    #[tasks::boxed]
    pub(crate) async fn listing_at(
        &self,
        kind: &Kind,
        namespace: Option<&str>,
        options: &ListOptions,
        past: Option<(&Store, i64)>,
    ) -> Result<Listing, Status> {
        let token = options.continue_token.as_deref().map(ContinueToken::decode).transpose()?;
        let constraint = revision_constraint(options)?;
        let prefix = key::prefix(kind, namespace);
        let mut next = prefix.clone();
        if let Some(token) = &token {
            next.push_str(&token.start);
        }

        let topic = Topic::of(kind, namespace, &options.selector);
        let mut listing = Listing {
            registry: self.clone(),
            store: past.map_or_else(|| self.store(), |(store, _)| store).clone(),
            kind: kind.clone(),
            selector: options.selector.clone(),
            prefix,
            next: next.into_bytes(),
            revision: token.as_ref().map_or(constraint.exactly, |token| token.revision.max(0)),
            continued: token.is_some(),
            left: if options.limit == 0 { usize::MAX } else { options.limit },
            read: FIRST_READ,
            waiting: Vec::new().into_iter(),
            count: 0,
            more: true,
            end: None,
            cache: None,
            selects_topic: topic.implies(kind, &options.selector),
            topic,
            encoded: options.cached,
            summaries: false,
        };

        match past {
            Some((_, revision)) => listing.revision = revision,
            None => listing.check_expiry().await?,
        }
        match single_key(kind, namespace, options) {
            Some(key) => listing.read_one(&key).await?,
            None if options.cached => listing.read_first_cached().await?,
            None => listing.read().await?,
        }

        if listing.revision < constraint.at_least {
            return Err(Status::too_large_revision(constraint.at_least, listing.revision));
        }
        Ok(listing)
    }
}

/// The key of the only object that a list can hold, if its selector names one.
fn single_key(kind: &Kind, namespace: Option<&str>, options: &ListOptions) -> Option<Key> {
    let newest = matches!(options.resource_version.as_str(), "" | "0");
    let name = options.selector.fields.required("metadata.name")?;
    if options.continue_token.is_some() || !newest || name.contains('/') {
        return None;
    }
    match namespace {
        Some(namespace) if kind.namespaced => Some(Key::namespaced(namespace, name)),
        _ if !kind.namespaced => Some(Key::cluster(name)),
        _ => None,
    }
}

impl Listing {
    /// The same list of pods or nodes, with only the fields that every node may read.
    #[must_use]
    pub fn summaries(self) -> Self {
        Self { summaries: true, ..self }
    }

    /// The revision that all objects are of.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// The next object. After the last one, [`Listing::end`] tells how to go on.
    pub async fn next(&mut self) -> Result<Option<Object>, Status> {
        Ok(self.next_item().await?.map(Item::into_object))
    }

    /// [`Self::next`] without parsing the objects that need no parsing.
    #[tasks::boxed]
    pub async fn next_item(&mut self) -> Result<Option<Item>, Status> {
        while self.end.is_none() {
            let Some(found) = self.waiting.next() else {
                if self.more {
                    // Reads of the watch cache never wait, and a list may take hundreds.
                    tokio::task::yield_now().await;
                    // Boxed, or the future of every item would have its size.
                    Box::pin(self.read()).await?;
                } else {
                    self.end = Some(self.end_here(None, None));
                }
                continue;
            };

            self.count -= 1;
            let Some(object) = self.advance(found) else { continue };
            self.left -= 1;
            if self.left == 0 && (self.more || self.waiting.len() > 0) {
                let start = self.position();
                let token =
                    start.map(|start| ContinueToken { revision: self.revision, start }.encode());
                let remaining = self.selector.is_everything().then_some(self.count);
                self.end = Some(self.end_here(token, remaining));
            }
            return Ok(Some(object));
        }
        Ok(None)
    }

    /// Advances past an object, and returns it if it is selected.
    fn advance(&mut self, found: Fetched) -> Option<Item> {
        let (Fetched::Stored(Entry { key, .. }) | Fetched::Cached(key, _)) = &found;
        self.next.clear();
        self.next.extend_from_slice(key);
        self.next.push(0);

        let encoded = match found {
            Fetched::Cached(_, one) if self.selects_topic && !self.summaries => {
                return Some(Item::Encoded(one));
            }
            Fetched::Cached(_, one) => one,
            Fetched::Stored(entry) => {
                match self.encoded.then(|| Encoded::stored(&self.kind, &entry)) {
                    Some(Some(one)) => one,
                    _ => return self.decode_selected(&entry).map(Item::Decoded),
                }
            }
        };

        let one = if self.summaries { encoded.summary() } else { encoded };
        one.matches(&self.selector).then_some(Item::Encoded(one))
    }

    fn decode_selected(&self, entry: &Entry) -> Option<Object> {
        codec::decode_or_skip(&self.kind, &entry.key, &entry.value, entry.mod_revision)
            .map(|object| if self.summaries { summary::of(&object) } else { object })
            .filter(|object| self.selector.matches(object))
    }

    /// The list's metadata, once [`Listing::next`] has returned `None`.
    pub fn end(&self) -> Option<&ListEnd> {
        self.end.as_ref()
    }

    pub(super) fn has_more(&self) -> bool {
        self.waiting.len() > 0
    }

    fn end_here(&self, continue_token: Option<String>, remaining: Option<i64>) -> ListEnd {
        ListEnd { resource_version: self.revision, continue_token, remaining }
    }

    /// Refuses a revision that the store keeps only for history.
    async fn check_expiry(&self) -> Result<(), Status> {
        if self.revision == 0 {
            return Ok(());
        }
        match compact::first_unexpired(self.registry.store()).await {
            Ok(first) if first <= self.revision => Ok(()),
            Ok(first) => Err(self.refusal(&StoreError::Compacted { oldest: Some(first) })),
            Err(error) => Err(self.refusal(&error)),
        }
    }

    async fn read_one(&mut self, key: &Key) -> Result<(), Status> {
        let range = Range { revision: self.revision, ..Range::key(key::object(&self.kind, key)) };
        let response = self.store.range(&range).await;
        self.accept_page(response.map_err(|error| codec::store_error(&error))?).await
    }

    /// The first read of a list that may use the watch cache. A long list starts the cache and
    /// waits for it, so that the store is read once for the cache and all lists together.
    async fn read_first_cached(&mut self) -> Result<(), Status> {
        let wants_newest = self.revision == 0;
        if let Some(cache) = self.registry.shared.caches.get(&self.kind) {
            let revision = self.registry.revision(self.revision).await;
            self.revision = revision.map_err(|error| self.refusal(&error))?;
            self.cache = cache.wait_for(self.revision).await.then_some(cache);
        }

        if self.read_cached().await? {
            return Ok(());
        }
        self.read_stored().await?;
        if self.count <= LONG.into() || self.needed() <= FIRST_READ {
            return Ok(());
        }

        // A new cache has no earlier revision, and may need a webhook that this list does not.
        if !wants_newest || convert::webhook(&self.kind).is_some() {
            self.registry.cache(&self.kind);
        } else if let Some(cache) = self.filled_cache().await {
            self.revision = self.registry.newest_revision().await?;
            self.cache = cache.wait_up_to(CATCH_UP, self.revision).await.then_some(cache);
            self.read().await?;
        }
        Ok(())
    }

    /// Drops what was read, since thousands of lists may wait here.
    async fn filled_cache(&mut self) -> Option<Arc<Cache>> {
        (self.waiting, self.more) = (Vec::new().into_iter(), true);
        self.registry.shared.caches.filled(&self.registry, &self.kind).await
    }

    /// The most objects that may have to be read.
    fn needed(&self) -> usize {
        if self.selector.is_everything() { self.left } else { usize::MAX }
    }

    /// Reads the next chunk.
    async fn read(&mut self) -> Result<(), Status> {
        if self.read_cached().await? { Ok(()) } else { self.read_stored().await }
    }

    /// Returns whether the watch cache has the revision.
    async fn read_cached(&mut self) -> Result<bool, Status> {
        let Some((found, more)) = self.cached_chunk() else { return Ok(false) };
        // The page ends here. The cache would have to visit the rest to count it; the store does not.
        if more && found.len() == self.needed() {
            let counted =
                self.registry.store().range(&Range { count_only: true, ..self.rest() }).await;
            self.count = counted.map_err(|error| self.refusal(&error))?.count;
        }
        (self.waiting, self.more) = (found.into_iter(), more);
        Ok(true)
    }

    /// The next objects in the watch cache, and whether more follow.
    fn cached_chunk(&self) -> Option<(Vec<Fetched>, bool)> {
        let state = self.cache.as_ref()?.state();
        let end = store_client::prefix_end(self.prefix.as_bytes());
        let mut found = Vec::new();
        let mut bytes = 0;
        for (key, object) in state.range((&self.next, &end), &self.topic, self.revision)? {
            if bytes >= READ_BYTES || found.len() == self.needed() {
                return Some((found, true));
            }
            bytes += object.bytes();
            found.push(Fetched::Cached(key.clone(), Arc::clone(object)));
        }
        Some((found, false))
    }

    /// The keys that are yet to be read.
    fn rest(&self) -> Range {
        Range {
            key: self.next.clone().into(),
            range_end: store_client::prefix_end(self.prefix.as_bytes()),
            revision: self.revision,
            ..Range::default()
        }
    }

    async fn read_stored(&mut self) -> Result<(), Status> {
        let limit = i64::try_from(self.needed().min(self.read)).unwrap_or(i64::MAX);
        let mut range = Range { limit, ..self.rest() };
        let response = self.store.page(&mut range).await;
        let response = response.map_err(|error| self.refusal(&error))?;
        let bytes: usize = response.entries.iter().map(|entry| entry.value.len()).sum();
        let fitting = READ_BYTES * response.entries.len() / bytes.max(1);
        self.read = fitting.clamp(1, READ_MAX);
        self.accept_page(response).await
    }

    async fn accept_page(&mut self, mut response: RangeResponse) -> Result<(), Status> {
        self.registry.convert_entries(&self.kind, response.entries.iter_mut().collect()).await?;
        if self.revision == 0 {
            self.revision = response.revision;
        }
        self.more = response.more;
        self.count = response.count;
        self.waiting =
            response.entries.into_iter().map(Fetched::Stored).collect::<Vec<_>>().into_iter();
        Ok(())
    }

    fn refusal(&self, error: &StoreError) -> Status {
        match (error, self.position()) {
            (StoreError::Compacted { .. }, Some(start)) if self.continued => {
                let fresh = ContinueToken { revision: ANY_REVISION, start };
                let mut status = Status::expired(INCONSISTENT);
                status.continue_token = Some(fresh.encode());
                status
            }
            (StoreError::FutureRevision, _) => Status::too_large_revision(self.revision, 0),
            (error, _) => codec::store_error(error),
        }
    }

    /// The next key to read, without the prefix.
    fn position(&self) -> Option<String> {
        let rest = self.next.get(self.prefix.len()..)?;
        String::from_utf8(rest.to_vec()).ok().filter(|rest| !rest.is_empty())
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
struct RevisionConstraint {
    /// Read at this revision; 0: the newest.
    exactly: i64,
    /// The result must be at least this new.
    at_least: i64,
}

fn revision_constraint(options: &ListOptions) -> Result<RevisionConstraint, Status> {
    let text = options.resource_version.as_str();
    if options.continue_token.is_some() && !matches!(text, "" | "0") {
        return Err(Status::bad_request(
            "specifying resource version is not allowed when using continue",
        ));
    }
    if options.version_match.is_some() && text.is_empty() {
        return Err(list_option(
            "resourceVersionMatch is forbidden unless resourceVersion is provided",
        ));
    }
    if options.version_match.is_some() && options.continue_token.is_some() {
        return Err(list_option("resourceVersionMatch is forbidden when continue is provided"));
    }
    if options.version_match == Some(Match::Exact) && text == "0" {
        return Err(list_option(
            "resourceVersionMatch \"exact\" is forbidden for resourceVersion \"0\"",
        ));
    }

    let revision = super::parse_revision(text)?;
    // The rule from before `resourceVersionMatch`: a revision with a limit means that exact
    // revision.
    let exact = match options.version_match {
        Some(how) => how == Match::Exact,
        None => options.limit > 0,
    };
    Ok(if exact {
        RevisionConstraint { exactly: revision, at_least: 0 }
    } else {
        RevisionConstraint { exactly: 0, at_least: revision }
    })
}

fn list_option(why: &str) -> Status {
    Status::invalid_options("ListOptions", |causes| {
        causes.forbidden(&Path::root("resourceVersionMatch"), why)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_survive_the_trip() {
        let token = ContinueToken { revision: 7, start: "default/web\0".into() };
        assert_eq!(ContinueToken::decode(&token.encode()), Ok(token));
        for bad in ["", "%%", "e30", &URL_SAFE_NO_PAD.encode("{\"v\":\"meta.k8s.io/v1\",\"rv\":0}")]
        {
            assert_eq!(ContinueToken::decode(bad).map_err(|status| status.code), Err(400), "{bad}");
        }
    }

    #[test]
    fn revisions_mean_what_kubernetes_says() {
        let constraint = |version: &str, limit, version_match| {
            let options = ListOptions {
                resource_version: version.into(),
                limit,
                version_match,
                ..ListOptions::default()
            };
            revision_constraint(&options)
        };
        assert_eq!(constraint("", 0, None), Ok(RevisionConstraint::default()));
        assert_eq!(constraint("0", 500, None), Ok(RevisionConstraint::default()));
        assert_eq!(constraint("9", 0, None), Ok(RevisionConstraint { exactly: 0, at_least: 9 }));
        assert_eq!(constraint("9", 500, None), Ok(RevisionConstraint { exactly: 9, at_least: 0 }));
        assert_eq!(
            constraint("9", 500, Some(Match::NotOlderThan)),
            Ok(RevisionConstraint { exactly: 0, at_least: 9 })
        );
        assert!(constraint("", 0, Some(Match::Exact)).is_err());
        assert!(constraint("0", 0, Some(Match::Exact)).is_err());
        assert!(constraint("x", 0, None).is_err());
    }
}
