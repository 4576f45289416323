//! What a pod needs at each start of a container, as it was last read: claims, volumes, pull
//! secrets, tokens. With them a container restarts while no master can be reached. On a node with a
//! [checkpoint](crate::checkpoint) they outlast the process.

use crate::Backend;
use crate::checkpoint::{Checkpoint, Section};
use api::{Key, Kind, Object, Status};

/// The objects and tokens of one pod.
pub struct LastKnown {
    backend: Backend,
    saved: Section,
}

impl LastKnown {
    pub fn new(backend: Backend, pod_uid: &str) -> Self {
        let section = |checkpoint: &Checkpoint| checkpoint.section(format!("pod {pod_uid}"));
        let saved = backend.0.checkpoint().map(section).unwrap_or_default();
        Self { backend, saved }
    }

    /// The object as it is now or, without an answer, as it was last read.
    #[tasks::boxed]
    pub async fn get(&self, kind: &Kind, key: &Key) -> Result<Object, Status> {
        let name = format!("{} {key}", kind.kind);
        match self.backend.get(kind, key).await {
            Ok(mut object) => {
                object.remove(api::managed::MANAGED_FIELDS);
                self.saved.set(name, Some(object.as_value().to_string()));
                Ok(object)
            }
            Err(refusal) if matches!(refusal.code, 403 | 404) => {
                self.saved.set(name, None);
                Err(refusal)
            }
            Err(error) => {
                let parse = |text: String| Object::from_value(serde_json::from_str(&text).ok()?);
                self.saved.get(&name).and_then(parse).ok_or(error)
            }
        }
    }

    /// The last token that was issued for this audience and lifetime.
    pub fn token(&self, audience: &str, seconds: i64) -> Option<String> {
        self.saved.get(&token_name(audience, seconds))
    }

    pub fn set_token(&self, audience: &str, seconds: i64, token: String) {
        self.saved.set(token_name(audience, seconds), Some(token));
    }

    /// Whether the node reaches no master, and is one that runs its pods from a checkpoint then.
    pub fn is_cut_off(&self) -> bool {
        self.backend.0.checkpoint().is_some_and(|checkpoint| checkpoint.outage().is_some())
    }
}

fn token_name(audience: &str, seconds: i64) -> String {
    format!("token {seconds} {audience}")
}
