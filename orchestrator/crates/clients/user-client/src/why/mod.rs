//! Reads the facts for the rules of [`pod_health::why`], and walks from object to object.
//!
//! All is read with the user's own rights, so an answer reveals nothing that the user may not read.

mod reader;
mod pod;
mod calls;
mod related;
mod gateway;
mod reported;
mod change;
mod namespace;
mod url;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use object_model::{Key, Object, Status};
use pod_health::why::related::Subject;
use pod_health::why::{Explanation, Question, Report};

use self::change::Trail;
pub(crate) use self::namespace::{Kinds, survey};
pub use self::namespace::{explain_namespace, survey_namespace};
use self::reader::Reader;
use crate::rewind::{BUILT_IN_GROUPS, Scope};
use crate::{Client, Error, Resource};
pub use pod_health::why::change::author;
pub use pod_health::why::{Answer, Level};

/// The most objects that one answer examines.
const OBJECTS_MAX: usize = 1000;
/// After this time no further object is examined. Each pod of a silent node costs a timeout.
const TIME_MAX: Duration = Duration::from_secs(120);

/// What a user asks about.
pub enum Inquiry {
    Object(Object),
    /// Short names are those of the client's namespace.
    Url(String),
    /// The objects of a namespace, or with `None` of all, that the scope selects.
    Group(Option<String>, Scope),
}

/// The warnings that the API server gives to whoever writes an object. The caller supplies the
/// server's own function: a dry run would need the right to write, and would call webhooks.
pub type Warnings = fn(&Object) -> Vec<String>;

/// Whether the objects of a resource have rules of their own, or may have conditions.
pub fn has_explanation(resource: &Resource) -> bool {
    resource.subresources.iter().any(|name| name == "status")
        || !BUILT_IN_GROUPS.contains(&resource.group.as_str())
}

/// The full answer of the command `why`, with the change that a trouble began with.
#[tasks::boxed]
pub async fn ask(client: &Client, inquiry: Inquiry, warnings: Warnings) -> Result<Answer, Error> {
    let question = match &inquiry {
        Inquiry::Object(_) => Question::Object,
        Inquiry::Url(_) => Question::Url,
        Inquiry::Group(name, scope) => namespace::question(name.as_deref(), scope),
    };
    let mut walk = Walk::new(client, question).await;
    walk.warnings = warnings;

    match inquiry {
        Inquiry::Object(object) => walk.follow_object(object).await,
        Inquiry::Url(text) => url::follow(&mut walk, &text).await?,
        Inquiry::Group(name, scope) => {
            namespace::follow(&mut walk, name.as_deref(), &scope).await?
        }
    }
    change::find(&mut walk).await;
    Ok(walk.finish())
}

/// Says why an object does not do its work, and goes on with the objects that hold it up.
#[tasks::boxed]
pub async fn explain(client: &Client, object: Object) -> Answer {
    let mut walk = Walk::new(client, Question::Object).await;
    walk.follow_object(object).await;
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

fn is_pod(object: &Object) -> bool {
    object.api_version() == "v1" && object.kind() == "Pod"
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
    /// The user has asked about many objects, so nothing says that any of them is in use.
    is_group: bool,
    warnings: Warnings,
    /// What was found below each of the objects that the walk began with, if that is a trouble.
    troubles: Vec<Trail>,
}

impl Walk {
    async fn new(client: &Client, question: Question) -> Self {
        let mut reader = Reader::new(client);
        reader.skew = crate::clock::measure_skew(&reader.client).await.unwrap_or_default();
        Self::with_reader(reader, question)
    }

    fn with_reader(reader: Reader, question: Question) -> Self {
        Self {
            reader,
            is_group: matches!(question, Question::Group(_)),
            report: Report::new(question),
            began: Instant::now(),
            visited: BTreeSet::new(),
            stays_in_front: false,
            warnings: |_| Vec::new(),
            troubles: Vec::new(),
        }
    }

    #[tasks::boxed]
    async fn follow_object(&mut self, object: Object) {
        self.follow(vec![object.clone()]).await;

        // A workload that runs may still be out of its clients' reach.
        if self.report.level() < Level::Fault {
            self.stays_in_front = true;
            let front = related::in_front_of(&mut self.reader, &object).await;
            self.follow(front).await;
        }
    }

    /// Examines each object and those that it leads to.
    #[tasks::boxed]
    async fn follow(&mut self, roots: Vec<Object>) {
        for root in roots {
            let Some(trail) = self.descend(Trail::new(root)).await else { return };
            self.remember(trail);
        }
    }

    /// Goes depth first from the root of a trail. Returns `None` if the walk has reached a limit.
    #[tasks::boxed]
    async fn descend(&mut self, mut trail: Trail) -> Option<Trail> {
        // Each object comes with the caller that depends on it.
        let mut pending: Vec<(Object, Option<String>)> = vec![(trail.root.clone(), None)];

        while let Some((object, caller)) = pending.pop() {
            if !self.visit(&object) {
                continue;
            }
            if self.stop_at_limit(TIME_MAX, "the objects") {
                return None;
            }

            let may_be_unused = self.is_group && object.uid() == trail.root.uid();
            let mut explanation = self.examine(&object, may_be_unused).await;
            explanation.add_warnings((self.warnings)(&object));
            trail.add(&object, &explanation);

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
        Some(trail)
    }

    fn remember(&mut self, trail: Trail) {
        if trail.blame >= Level::Doubt {
            self.troubles.push(trail);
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
    async fn examine(&mut self, object: &Object, may_be_unused: bool) -> Explanation {
        let reader = &mut self.reader;
        match Subject::of(object.api_version(), object.kind()) {
            Some(subject) => {
                Box::pin(related::explain(reader, subject, object, may_be_unused)).await
            }
            None if is_pod(object) => Box::pin(pod::explain(reader, object)).await,
            None => Box::pin(reported::explain(reader, object)).await,
        }
    }

    fn finish(self) -> Answer {
        self.report.finish(&self.reader.gaps, self.reader.is_incomplete || self.reader.is_cut_off)
    }
}
