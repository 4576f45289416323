//! ServiceAccounts: identities for the processes of pods.

use crate::defaults::each;
use crate::object::Object;
use object_model::kind::Resource;
use object_model::kind::strategy::{CreateStrategy, KindStrategy, UpdateStrategy, impl_defaults};

pub(super) struct ServiceAccounts;

impl KindStrategy for ServiceAccounts {
    fn resource(&self) -> Resource {
        Resource::new("", "ServiceAccount", "serviceaccounts")
            .short("sa")
            .returned_when_deleted()
            .with_create_subresource("token", "authentication.k8s.io", "TokenRequest")
    }
}

impl CreateStrategy for ServiceAccounts {
    fn prepare_for_create(&self, account: &mut Object) {
        each(account.content_mut(), "secrets")
            .for_each(|secret| secret.retain(|field, _| field == "name"));
    }

    fn warnings_on_create(&self, account: &Object) -> Vec<String> {
        let key = "kubernetes.io/enforce-mountable-secrets";
        let why =
            "deprecated in v1.32+; prefer separate namespaces to isolate access to mounted secrets";
        account
            .annotation(key)
            .map(|_| format!("metadata.annotations[{key}]: {why}"))
            .into_iter()
            .collect()
    }
}

impl UpdateStrategy for ServiceAccounts {
    fn prepare_for_update(&self, _: &Object, after: &mut Object) {
        self.prepare_for_create(after);
    }
}

impl_defaults!(ServiceAccounts: Scheme, DeleteStrategy, Validation, Allocation, TableConvertor);
