//! A path of an Ingress, with all that it refers to. Pure.

use std::sync::Arc;

use crate::rules::basic_auth::Users;
use crate::rules::compiled::{Compiled, Rule, is_challenge_path};
use crate::upstream::endpoint::SharedBackend;

/// A rule with its references resolved.
#[derive(Clone)]
pub struct Route {
    pub ingress: Arc<Compiled>,
    pub rule: Arc<Rule>,
    pub backend: Arc<SharedBackend>,
    pub users: Option<Arc<Users>>,
    pub canary: Option<Box<Self>>,
}

impl Route {
    pub(crate) fn is_challenge(&self) -> bool {
        is_challenge_path(&self.rule.path.text)
    }
}
