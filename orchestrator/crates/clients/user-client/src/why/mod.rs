//! Reads the facts for the rules of [`pod_health::why`], and walks from object to object.
//!
//! All is read with the user's own rights, so an answer reveals nothing that the user may not read.

mod reader;
mod pod;
mod calls;
mod related;
mod gateway;
mod namespace;
mod url;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use object_model::{Key, Object, Status};
use pod_health::why::related::Subject;
use pod_health::why::{Explanation, Question, Report};

pub use self::namespace::{explain_namespace, survey_namespace};
use self::reader::Reader;
pub use self::url::explain_url;
use crate::{Client, Error, Resource};
pub use pod_health::why::{Answer, Level};

/// The most objects that one answer examines.
const OBJECTS_MAX: usize = 1000;
/// After this time no further object is examined. Each pod of a silent node costs a timeout.
const TIME_MAX: Duration = Duration::from_secs(120);

/// Whether [`explain`] knows the objects of a resource.
pub fn has_explanation(resource: &Resource) -> bool {
    let api_version = resource.api_version();
    (api_version == "v1" && resource.kind == "Pod")
        || Subject::of(&api_version, &resource.kind).is_some()
}

/// Says why an object does not do its work, and goes on with the objects that hold it up.
#[tasks::boxed]
pub async fn explain(client: &Client, object: Object) -> Answer {
    let mut walk = Walk::new(client, Question::Object).await;
    walk.follow(vec![object.clone()]).await;

    // A workload that runs may still be out of its clients' reach.
    if walk.report.level() < Level::Fault {
        walk.stays_in_front = true;
        let front = related::in_front_of(&mut walk.reader, &object).await;
        walk.follow(front).await;
    }
    walk.finish()
}

/// [`explain`] for a pod's name.
#[tasks::boxed]
pub async fn explain_pod(client: &Client, namespace: &str, name: &str) -> Result<Answer, Error> {
    check_name(namespace)?;
    check_name(name)?;
    let pod = Reader::new(client).get("pods", &Key::namespaced(namespace, name)).await?;
    Ok(explain(client, pod).await)
}

/// Refuses a name with which a path would be that of something else.
fn check_name(name: &str) -> Result<(), Error> {
    if matches!(name, "" | "." | "..") {
        return Err(Status::bad_request(format!("{name:?} is not a valid name")).into());
    }
    Ok(())
}

struct Walk {
    reader: Reader,
    report: Report,
    began: Instant,
    /// The uid of each examined object, and its ports or listeners: a call concerns only a part of
    /// a Service, and a route a part of a Gateway.
    visited: BTreeSet<(String, String)>,
    /// Goes on only to Gateways. The other backends of a route are not what the user asks about.
    stays_in_front: bool,
}

impl Walk {
    async fn new(client: &Client, question: Question) -> Self {
        let report = Report::new(question);
        let mut reader = Reader::new(client);
        reader.skew = crate::clock::measure_skew(&reader.client).await.unwrap_or_default();
        Self {
            reader,
            report,
            began: Instant::now(),
            visited: BTreeSet::new(),
            stays_in_front: false,
        }
    }

    /// Examines each object and, depth first, those that it leads to.
    async fn follow(&mut self, objects: Vec<Object>) {
        // Each object comes with the caller that depends on it.
        let mut pending: Vec<(Object, Option<String>)> =
            objects.into_iter().rev().map(|object| (object, None)).collect();

        while let Some((object, caller)) = pending.pop() {
            if !self.visit(&object) {
                continue;
            }
            if self.stop_at_limit(TIME_MAX, "the objects") {
                return;
            }

            let mut explanation = self.examine(&object).await;
            while let Some(callee) = explanation.callees.pop() {
                pending.push((callee, Some(format!("{} {}", object.kind(), object.key()))));
            }
            while let Some(blocker) = explanation.blockers.pop() {
                if !self.stays_in_front || matches!(blocker.kind(), "Gateway" | "ListenerSet") {
                    pending.push((blocker, caller.clone()));
                }
            }
            self.report.add(&object, explanation, caller.as_deref());
        }
    }

    /// Marks an object as visited. Returns whether this is its first visit.
    fn visit(&mut self, object: &Object) -> bool {
        let part = object.get("/spec/ports").or_else(|| object.get("/spec/listeners"));
        let part = part.map(ToString::to_string).unwrap_or_default();
        self.visited.insert((object.uid().to_owned(), part))
    }

    /// Returns whether the walk must stop. If so, notes that the rest of `objects` is not examined.
    fn stop_at_limit(&mut self, time_max: Duration, objects: &str) -> bool {
        let is_at_limit = self.visited.len() > OBJECTS_MAX || self.began.elapsed() > time_max;
        if !is_at_limit && !self.reader.is_cut_off {
            return false;
        }

        let examined = self.visited.len() - 1;
        self.reader.gaps.insert(format!("{objects} after the first {examined}"));
        self.reader.is_incomplete = true;
        true
    }

    /// Reads the facts around one object, and applies the rules of its kind.
    async fn examine(&mut self, object: &Object) -> Explanation {
        match Subject::of(object.api_version(), object.kind()) {
            Some(subject) => Box::pin(related::explain(&mut self.reader, subject, object)).await,
            None => Box::pin(pod::explain(&mut self.reader, object)).await,
        }
    }

    fn finish(self) -> Answer {
        self.report.finish(&self.reader.gaps, self.reader.is_incomplete || self.reader.is_cut_off)
    }
}
