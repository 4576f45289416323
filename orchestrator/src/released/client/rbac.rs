//! The released `Rbac`, which is made from the released `Context`.

use super::Context;
use super::view::rbac::Named;
use ::api::rbac::{Attributes, Rule};
use ::api::user::Actor;
pub use ::master_runtime::rbac::Decision;

/// See [`master_runtime::rbac::Rbac`].
pub struct Rbac(master_runtime::rbac::Rbac);

impl Rbac {
    pub fn new(context: &Context) -> Self {
        Self(master_runtime::rbac::Rbac::new(&context.for_master()))
    }

    pub async fn wait_for(&self, revision: i64) {
        self.0.wait_for(revision).await;
    }

    pub fn decide(&self, user: &Actor, attributes: &Attributes<'_>) -> Decision {
        self.0.decide(user, attributes)
    }

    pub fn rules(&self, user: &Actor, namespace: &str) -> (Vec<Rule>, Vec<String>) {
        self.0.rules(user, namespace)
    }

    pub fn with_role<T>(
        &self,
        role: &Named,
        namespace: &str,
        look: impl FnOnce(&[Rule]) -> T,
    ) -> Option<T> {
        self.0.with_role(role, namespace, look)
    }
}
