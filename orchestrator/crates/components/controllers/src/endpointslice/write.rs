//! The writes of slices. An update keeps the stored JSON of the endpoints that have not changed.

use std::sync::Arc;

use jiff::Timestamp;
use serde_json::{Value, json};

use super::desired::Labels;
use crate::write;
use api::kinds::ENDPOINT_SLICE;
use api::{Object, Status};
use controller_runtime::Error;
use controller_runtime::view::discovery::EndpointSlice;
use controller_runtime::view::{Meta, TRIGGER_TIME_ANNOTATION};
use master_runtime::Api;
use registry::Subresource;

/// One write of a slice.
#[derive(Debug)]
pub(super) enum Action {
    Create(Object),
    Update(Arc<EndpointSlice>, Content),
    Delete(Arc<EndpointSlice>),
}

/// The desired content of a slice.
#[derive(Debug)]
pub(super) struct Content {
    pub(super) address_type: &'static str,
    pub(super) labels: Labels,
    pub(super) endpoints: Vec<Item>,
    pub(super) ports: Vec<Value>,
    /// When the cause of the write happened. Each proxy measures its delay from then.
    pub(super) triggered: Option<Timestamp>,
}

/// One endpoint of a slice.
#[derive(Debug)]
pub(super) enum Item {
    /// The endpoint that the stored slice has at this position.
    Stored(usize),
    New(Value),
}

impl Content {
    /// The creation of a slice with this content for a Service.
    pub(super) fn create(&self, service: &Meta, owner: &Value) -> Action {
        let slice = json!({
            "apiVersion": "discovery.k8s.io/v1",
            "kind": "EndpointSlice",
            "metadata": {
                "generateName": format!("{}-", service.name),
                "namespace": service.namespace,
                "ownerReferences": [owner],
            },
            "addressType": self.address_type,
        });
        let mut slice = Object::from_value(slice).expect("a slice is an object");
        self.apply(&mut slice);
        Action::Create(slice)
    }

    pub(super) fn apply(&self, slice: &mut Object) {
        let mut stored = slice.remove("/endpoints").unwrap_or_default();
        let endpoints = self.endpoints.iter().filter_map(|item| match item {
            Item::Stored(nth) => stored.get_mut(*nth).map(Value::take),
            Item::New(endpoint) => Some(endpoint.clone()),
        });
        slice.set("/endpoints", Value::from_iter(endpoints));

        slice.set("/ports", self.ports.clone());
        slice.set("/metadata/labels", json!(self.labels));
        let triggered = self.triggered.map(api::time::seconds);
        write::set_annotation(slice, TRIGGER_TIME_ANNOTATION, triggered.as_deref());
    }
}

/// The name of a written slice, and its revision unless it was deleted.
pub(super) type Written = (String, Option<i64>);

impl Action {
    pub(super) async fn execute(self, api: &Api) -> Result<Written, Error> {
        let written = match self {
            Self::Create(slice) => api.create(&ENDPOINT_SLICE, slice.into_value()).await?,
            Self::Update(slice, content) => {
                let change = |stored: &mut Object| {
                    // The positions in `Item::Stored` hold only for the revision that was planned
                    // on.
                    if stored.resource_version() != Some(slice.meta.revision) {
                        return Err(Status::modified(&ENDPOINT_SLICE, &slice.meta.name));
                    }
                    content.apply(stored);
                    Ok(())
                };
                api.modify(&ENDPOINT_SLICE, &slice.meta.key(), Subresource::Main, change).await?
            }
            Self::Delete(slice) => {
                write::delete(&*slice, api).await?;
                return Ok((slice.meta.name.clone(), None));
            }
        };
        Ok((written.name().to_owned(), written.resource_version()))
    }
}
