//! Asks the server whether the user may take the steps that go beyond the namespace's own objects.
//!
//! A team seldom may write its Namespace or a CRD. Such a step is then left to an administrator, and
//! does not fail the rewind.

use std::collections::BTreeSet;

use http::Method;
use serde_json::{Value, json};

use crate::rewind::images::Images;
use crate::rewind::past::{Contents, Data, Versions};
use crate::rewind::scope::Part;
use crate::rewind::step::{Action, Step};
use crate::rewind::steps;
use crate::{Client, Error};

const REVIEWS: &str = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";

/// The names of the steps that the server would refuse.
pub(crate) async fn denied(
    client: &Client,
    contents: &Contents,
) -> Result<BTreeSet<String>, Error> {
    let mut denied = BTreeSet::new();
    for step in steps(contents) {
        let Some(attributes) = attributes(&step) else { continue };
        let review = json!({
            "apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview",
            "spec": {"resourceAttributes": attributes},
        });
        let answer = client.json(Method::POST, REVIEWS, Some(&review)).await?;
        if answer["status"]["allowed"] != true {
            denied.insert(step.name);
        }
    }
    Ok(denied)
}

/// The request to ask about. `None` for a write that the user has asked for: its refusal is an error.
fn attributes(step: &Step<'_>) -> Option<Value> {
    let Versions { resource, namespace, name, data, part, .. } = step.versions;
    let is_namespace = step.versions.kind() == "Namespace";
    let verb = match step.action {
        Action::Create if !is_namespace => "create",
        Action::Update | Action::Restart => "update",
        Action::Delete => "delete",
        Action::Create | Action::Replace | Action::Restore | Action::Leave => return None,
    };

    let is_extra = step.action == Action::Restart || (namespace.is_empty() && *part != Part::Named);
    let (group, plural, name) = match data {
        Some(Data::Images(Images::Tag(image))) => {
            ("orchestrator.local", "images", &image.repository)
        }
        _ if is_extra => (resource.group.as_str(), resource.plural.as_str(), name),
        _ => return None,
    };
    // For authorization, a Namespace lies within itself.
    let namespace = if is_namespace { name } else { namespace };
    Some(
        json!({"verb": verb, "group": group, "resource": plural, "namespace": namespace, "name": name}),
    )
}
