//! Which Ingresses are this controller's.

use std::sync::Arc;

use api::kinds::ingress::{CLASS_ANNOTATION, DEFAULT_ANNOTATION};
use client::view::{Ingress, IngressClass};
use client::{Cache, Context};

pub(super) const CONTROLLER: &str = "orchestrator.local/ingress";

/// The Ingresses of the cluster, and their classes.
pub(super) struct Classified {
    pub(super) ingresses: Cache<Ingress>,
    pub(super) classes: Cache<IngressClass>,
}

impl Classified {
    pub(super) fn new(context: &Context) -> Self {
        Self { ingresses: context.caches.get(), classes: context.caches.get() }
    }

    /// The Ingresses of our classes, oldest first.
    pub(super) fn ours(&self) -> Vec<Arc<Ingress>> {
        let (mut classes, mut ingresses) = (self.classes.list(), self.ingresses.list());
        classes.retain(|class| is_ours(class));
        ingresses.retain(|ingress| {
            let takes = |class: &Arc<IngressClass>| match class_of(ingress) {
                Some(name) => class.meta.name == name,
                None => class.meta.annotation(DEFAULT_ANNOTATION) == Some("true"),
            };
            ingress.meta.malformed.is_none() && classes.iter().any(takes)
        });
        ingresses.sort_by_key(|ingress| ingress.meta.created);
        ingresses
    }

    /// Whether another ingress controller is installed.
    pub(super) fn has_other(&self) -> bool {
        self.classes.list().iter().any(|class| !is_ours(class))
    }
}

pub(super) fn class_of(ingress: &Ingress) -> Option<&str> {
    let named = ingress.spec.ingress_class_name.as_deref();
    named.or_else(|| ingress.meta.annotation(CLASS_ANNOTATION))
}

pub(super) fn is_ours(class: &IngressClass) -> bool {
    class.spec.controller.as_deref() == Some(CONTROLLER)
}
