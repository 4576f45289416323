//! Kinds for this crate's tests, with the names of built-in ones and none of their rules.

use std::sync::LazyLock;

use crate::kind::strategy::{KindStrategy, impl_defaults};
use crate::kind::{Kind, Resource};

pub(crate) static POD: LazyLock<Kind> =
    LazyLock::new(|| Kind::new(Plain(Resource::new("", "Pod", "pods"))));
pub(crate) static DEPLOYMENT: LazyLock<Kind> =
    LazyLock::new(|| Kind::new(Plain(Resource::new("apps", "Deployment", "deployments"))));
pub(crate) static NAMESPACE: LazyLock<Kind> = LazyLock::new(|| {
    Kind::new(Plain(Resource::new("", "Namespace", "namespaces").cluster_scoped()))
});

struct Plain(Resource);

impl KindStrategy for Plain {
    fn resource(&self) -> Resource {
        self.0.clone()
    }
}

impl_defaults!(Plain: Scheme, CreateStrategy, UpdateStrategy, DeleteStrategy);
impl_defaults!(Plain: Validation, Allocation, TableConvertor);
