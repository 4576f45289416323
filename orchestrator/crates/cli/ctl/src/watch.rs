//! The states of one object, for the commands that wait.

use std::time::Duration;

use api::Object;
use serde_json::Value;
use user_client::{Client, Error, JSON, Lines, with_query};

use crate::get::reader::{field_value, items};
use crate::print::text;
use crate::select::Target;

/// Between the end of a watch and the next list.
const RELIST_PAUSE: Duration = Duration::from_secs(1);
/// Lists in a row that may find the server away, as it is during a restart.
const FAILURES_MAX: u32 = 60;

/// Lists the object, watches it from there, and lists again whenever the watch ends.
pub(crate) struct Watch<'a> {
    client: &'a Client,
    path: String,
    /// The version of the last list, until the watch from it is opened.
    version: Option<String>,
    events: Option<Lines>,
    /// What a hub has last said about why the object does not run.
    failure: Option<String>,
}

impl<'a> Watch<'a> {
    pub(crate) fn new(client: &'a Client, target: &Target) -> Self {
        let name = field_value(target.name.as_deref().unwrap_or_default());
        let list = Target { name: None, fields: format!("metadata.name={name}"), ..target.clone() };
        Self { client, path: list.path(), version: None, events: None, failure: None }
    }

    /// First the object as it is now, then as it is after each change. `None` while it is absent.
    ///
    /// On a hub, each new cause for which the object does not run is printed. The wait goes on,
    /// since a policy or an image may be on its way.
    pub(crate) async fn next(&mut self) -> Result<Option<Object>, Error> {
        let object = self.next_state().await?;
        let failure = object.as_ref().and_then(crate::hub::failure);
        if let Some(failure) = failure.as_ref().filter(|_| failure != self.failure) {
            crate::print::note(&format!("Warning: {failure}"));
        }
        self.failure = failure;
        Ok(object)
    }

    async fn next_state(&mut self) -> Result<Option<Object>, Error> {
        if let Some(version) = self.version.take() {
            let path = with_query(&self.path, &[("watch", "true"), ("resourceVersion", &version)]);
            match self.client.lines(&path, JSON).await {
                Ok(events) => self.events = Some(events),
                Err(error) if is_transient(&error) => return self.relist().await,
                Err(error) => return Err(error),
            }
        }
        let Some(events) = &mut self.events else { return self.list().await };
        if let Ok(Some(line)) = events.next().await {
            let mut event: Value = serde_json::from_str(&line).unwrap_or_default();
            match text(&event["type"]) {
                "ADDED" | "MODIFIED" => return Ok(Object::from_value(event["object"].take())),
                "DELETED" => return Ok(None),
                // An error, such as that the version is too old.
                _ => {}
            }
        }
        self.relist().await
    }

    /// Waits until no object has this UID. Another may have taken its name.
    pub(crate) async fn until_gone(&mut self, uid: &str) -> Result<(), Error> {
        while self.next().await?.is_some_and(|object| object.uid() == uid) {}
        Ok(())
    }

    async fn relist(&mut self) -> Result<Option<Object>, Error> {
        self.events = None;
        let mut failures = 0;
        loop {
            tokio::time::sleep(RELIST_PAUSE).await;
            match self.list().await {
                Err(error) if is_transient(&error) && failures < FAILURES_MAX => failures += 1,
                listed => return listed,
            }
        }
    }

    async fn list(&mut self) -> Result<Option<Object>, Error> {
        let list = self.client.get(&self.path, JSON).await?;
        self.version = Some(text(&list["metadata"]["resourceVersion"]).to_owned());
        Ok(items(list).pop().and_then(Object::from_value))
    }
}

fn is_transient(error: &Error) -> bool {
    matches!(error, Error::Unreachable { .. }) || matches!(error.code(), Some(410 | 429 | 500..))
}
