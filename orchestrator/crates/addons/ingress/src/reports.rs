//! What a master reports of its proxy: to Prometheus, the dashboard and `why`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::Key;
use api::observed::{IngressWarning, Observed};
use metrics::{Collect, Page};
use parking_lot::Mutex;
use reverse_proxy::{OpenPorts, Query, Traffic, Warning};

use crate::warnings::HOST_SHARED;

/// The most warnings that are reported of one Ingress, and of all.
const INGRESS_WARNINGS_MAX: usize = 32;
const WARNINGS_MAX: usize = 2000;

/// It outlasts the restarts of the add-on.
#[derive(Default)]
pub struct Reports {
    pub traffic: Arc<Traffic>,
    pub ports: Arc<OpenPorts>,
    /// The present warnings of each Ingress. Each has been reported as an event.
    pub(crate) warnings: Mutex<BTreeMap<Key, BTreeSet<Warning>>>,
}

impl Reports {
    /// Answers `[namespace=…][&name=…]` with the present warnings of Ingresses.
    pub fn warnings(&self, query: &str) -> Observed<IngressWarning> {
        let query = Query::parse(query);
        let mut all = Observed::<IngressWarning>::default();
        for (key, warnings) in self.warnings.lock().iter() {
            let namespace = key.namespace.as_deref().unwrap_or_default();
            if !(query.allows("namespace", namespace) && query.allows("name", &key.name)) {
                continue;
            }
            if all.items.len() >= WARNINGS_MAX {
                all.truncated = true;
                break;
            }

            // Backwards, so that many an `AnnotationIgnored` does not push out an `Unavailable`.
            let faults = warnings.iter().rev().filter(|(reason, _)| *reason != HOST_SHARED);
            for (reason, message) in faults.take(INGRESS_WARNINGS_MAX) {
                all.items.push(IngressWarning {
                    namespace: namespace.to_owned(),
                    name: key.name.clone(),
                    reason: (*reason).to_owned(),
                    message: message.clone(),
                });
            }
        }
        all
    }
}

impl Collect for Reports {
    fn collect(&self, page: &mut Page) {
        self.traffic.collect(page);
    }
}
