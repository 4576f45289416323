//! The files of deleted claims, which wait in the trash of their nodes.

use object_model::Object;
use object_model::object::escape;
use object_model::quantity::{Format, Quantity};
use object_model::storage::{BIND_COMPLETED, BOUND_BY_CONTROLLER, SELECTED_NODE};
use serde_json::{Value, json};

use crate::rewind::past::{Data, Versions};
use crate::rewind::retained::Retained;
use crate::rewind::step::OWNERS;
use crate::rewind::text;
use crate::{Client, Error, JSON};

const SIZE: &str = "/spec/resources/requests/storage";

/// The files of one deleted claim, as an item of the server's list of the trash.
pub(crate) struct Files(pub(crate) Value);

/// Gives each claim its files, if the trash or a retained volume has them.
pub(crate) async fn find(
    client: &Client,
    namespace: &str,
    objects: &mut [Versions],
) -> Result<(), Error> {
    if !objects.iter().any(Versions::is_deleted_claim) {
        return Ok(());
    }

    let path = format!("/orchestrator/v1/bin/namespaces/{namespace}/persistentvolumeclaims");
    let trash = match client.get(&path, JSON).await {
        // An older server has no trash, and authorizes an unknown path before it looks for it.
        Err(error) if matches!(error.code(), Some(403 | 404)) => return Ok(()),
        trash => trash?,
    };

    for versions in objects.iter_mut().filter(|versions| versions.is_deleted_claim()) {
        let uid = versions.past.as_ref().map(Object::uid);
        let mut items = trash["items"].as_array().into_iter().flatten();
        versions.data = match items.find(|item| item["claim"]["uid"].as_str() == uid) {
            Some(item) => Some(Data::Trash(Files(item.clone()))),
            None => Retained::find(versions, &trash["retained"]).map(Data::Retained),
        };
    }
    Ok(())
}

impl Files {
    pub(crate) fn node(&self) -> &str {
        text(&self.0["node"])
    }

    /// Whether the node has not answered since the claim was deleted.
    pub(crate) fn is_pending(&self) -> bool {
        self.0["pending"] == true
    }

    pub(crate) fn is_of_earlier_namespace(&self) -> bool {
        self.0["earlierNamespace"] == true
    }

    /// Turns the claim as it was into one that asks for these files, and stays Pending without them.
    pub(crate) fn request_in(&self, claim: &mut Object) {
        unbind(claim);
        claim.set_annotation(SELECTED_NODE, self.node());
        let uid = &self.0["claim"]["uid"];
        let source = json!({"apiGroup": "orchestrator.local", "kind": "DeletedClaim", "name": uid});
        claim.set("/spec/dataSourceRef", source);

        // The claim may have been expanded between the earlier time and its deletion.
        let last = Quantity::from_units(self.0["claim"]["bytes"].as_i64().unwrap_or(0));
        if claim.get(SIZE).and_then(Quantity::from_json) < Some(last) {
            claim.set(SIZE, last.to_text(Format::Binary));
        }
    }

    /// The patch of the Node that hands these files to the namespace with this uid.
    pub(crate) fn handover(&self, namespace_uid: &Value) -> Value {
        let mut claim = self.0["claim"].clone();
        claim["namespaceUid"] = namespace_uid.clone();
        let key = format!("bin.orchestrator.local/{}", text(&claim["uid"]));
        json!({"metadata": {"annotations": {key: claim.to_string()}}})
    }
}

/// Removes all that ties an earlier claim to its volume, its source and its owner.
pub fn unbind(claim: &mut Object) {
    // The owner does not exist yet: a StatefulSet that came first would make an empty claim.
    for pointer in ["/spec/volumeName", "/spec/dataSource", "/spec/dataSourceRef", OWNERS] {
        claim.remove(pointer);
    }
    for key in [BIND_COMPLETED, BOUND_BY_CONTROLLER, SELECTED_NODE] {
        claim.remove(&format!("/metadata/annotations/{}", escape(key)));
    }
}
