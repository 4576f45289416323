//! Watchers, which resume from their last event as an informer does, but never list again.

use std::time::Duration;

use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::api::{self, Client, PODS, TIMEOUT};
use super::history::{Event, Record, Recorder, Revision};

/// A watch is ended after this many events, so that it is resumed also while nothing fails.
const EVENTS_PER_WATCH: usize = 50;
/// How the failure of a watcher that is answered 410 begins.
pub const EXPIRED: &str = "a watch cannot be resumed";
const RETRY: Duration = Duration::from_millis(100);

/// Follows one collection until it is dropped.
pub struct Watcher<'a> {
    pub id: usize,
    pub client: Client,
    pub path: &'static str,
    pub revision: Revision,
    /// A seeded bug: it passes over its next event.
    pub skips: bool,
    pub log: &'a Recorder,
}

impl Watcher<'_> {
    pub async fn run(mut self) {
        loop {
            self.watch_once().await;
            self.client.hang_up();
            sleep(RETRY).await;
        }
    }

    /// Follows one watch until it breaks, is silent or has had its share of events.
    pub async fn watch_once(&mut self) -> Option<()> {
        let mut stream = self.client.watch(self.path, self.revision).await?;
        let (mut bytes, mut count) = (Vec::new(), 0);
        while count < EVENTS_PER_WATCH
            && timeout(TIMEOUT, api::read(&mut stream, &mut bytes)).await.ok()?.ok()?
        {
            while let Some(end) = bytes.iter().position(|byte| *byte == b'\n') {
                let line = Vec::from_iter(bytes.drain(..=end));
                self.record(&serde_json::from_slice(&line).expect("an event is JSON"))?;
                count += 1;
            }
        }
        Some(())
    }

    /// None if the watch has failed.
    fn record(&mut self, event: &Value) -> Option<()> {
        let object = &event["object"];
        if event["type"] == "ERROR" {
            // No watcher falls as far behind as the store compacts.
            if object["code"] == 410 {
                self.log.failure(format!("{EXPIRED}: watcher {}: {object}", self.id));
            }
            return None;
        }
        let mut pod = (self.path == PODS).then(|| api::pod(object));
        pod.iter_mut().for_each(|pod| pod.is_deleted |= event["type"] == "DELETED");
        self.revision = api::revision(object);
        if std::mem::take(&mut self.skips) {
            return Some(());
        }
        let (at, watcher, revision) = (self.log.now(), self.id, self.revision);
        self.log.write(&Record::Event(Event {
            at,
            watcher,
            revision,
            name: api::name(object),
            pod,
        }));
        Some(())
    }
}
