//! The metrics of the ordered certificates. Only the elected master has them.

use std::collections::BTreeMap;

use metrics::{Collect, Page};
use parking_lot::Mutex;

/// The certificate in one Secret. Times are seconds since 1970.
pub(crate) struct Deadlines {
    pub(crate) secret: String,
    pub(crate) renewal: i64,
    pub(crate) expiration: i64,
}

#[derive(Default)]
pub(crate) struct Gauges {
    by_namespace: Mutex<BTreeMap<String, Vec<Deadlines>>>,
}

impl Gauges {
    pub(crate) fn set(&self, namespace: &str, certificates: Vec<Deadlines>) {
        if certificates.is_empty() {
            self.by_namespace.lock().remove(namespace);
        } else {
            self.by_namespace.lock().insert(namespace.to_owned(), certificates);
        }
    }

    pub(crate) fn clear(&self) {
        self.by_namespace.lock().clear();
    }
}

impl Collect for Gauges {
    fn collect(&self, page: &mut Page) {
        for (namespace, certificates) in self.by_namespace.lock().iter() {
            for Deadlines { secret, renewal, expiration } in certificates {
                let labels = [("secret_namespace", namespace.as_str()), ("secret", secret)];
                page.sample(
                    "orchestrator_certificate_renewal_timestamp_seconds",
                    &labels,
                    *renewal as f64,
                );
                page.sample(
                    "orchestrator_certificate_expiration_timestamp_seconds",
                    &labels,
                    *expiration as f64,
                );
            }
        }
    }
}
