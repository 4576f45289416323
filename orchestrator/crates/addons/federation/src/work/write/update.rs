//! A server-side apply that the agent carries out itself, for manifests with a repeated key. Pure.
//!
//! Kubernetes stores two variables of one name, or two names for one port, but not from an apply.
//! Neither entry may be dropped: `$(NAME)` reads the first variable, and a Service may use either
//! name. So the agent merges and prunes as the server would, and sends the result as an update.

use serde_json::Value;

use crate::names::FIELD_MANAGER;
use api::managed::{FieldSet, MANAGED_FIELDS, Manager, Managers, Type};
use api::{Kind, Object};

/// Whether an apply would be refused, or would not prune the fields of an earlier update.
pub(super) fn is_needed(kind: &Kind, config: &Object, live: Option<&Object>) -> bool {
    let managers = live.and_then(Managers::read).unwrap_or_default();
    managers.0.keys().any(|manager| is_agent(manager) && manager.updates.is_some())
        || Type::of(kind).validate(config.as_value()).is_err()
}

/// `live` with the fields of `config`, and without those that only earlier manifests had.
pub(super) fn applied(kind: &Kind, config: &Object, live: &Object) -> Value {
    let of = Type::of(kind);
    let config = config.as_value();
    let mut earlier = FieldSet::default();
    let mut owned = of.fields(config);
    for (manager, entry) in Managers::read(live).unwrap_or_default().0 {
        let fields = if is_agent(&manager) { &mut earlier } else { &mut owned };
        fields.extend(entry.fields);
    }
    let mut live = live.clone();
    live.remove(MANAGED_FIELDS);
    // Two items that take the place of one would both inherit its fields. A second merge finds
    // their key repeated, and replaces them.
    let merged = of.merge(&of.merge(live.as_value(), config), config);
    let pruned = of.restore_owned(&merged, &of.without(&merged, &earlier), owned);
    of.restore_unowned(&merged, &pruned, &earlier)
}

fn is_agent(manager: &Manager) -> bool {
    manager.name == FIELD_MANAGER && manager.subresource.is_empty()
}
