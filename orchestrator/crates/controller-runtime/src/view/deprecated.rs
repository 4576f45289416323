//! A released view that no component reads any more.

#![expect(deprecated, reason = "implements the deprecated view")]

use serde::Deserialize;
use serde_json::Value;

use super::{Index, Meta, SERVICE_NAME_LABEL, Typed, View, or_default};
use api::kinds::{ENDPOINT_SLICE, Kind};

/// An EndpointSlice whose endpoints stay JSON.
#[deprecated(note = "use `discovery::EndpointSlice`, which takes far less memory")]
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct EndpointSlice {
    /// Metadata.
    #[serde(rename = "metadata")]
    pub meta: Meta,
    /// `IPv4`, `IPv6` or `FQDN`.
    #[serde(default, deserialize_with = "or_default")]
    pub address_type: String,
    /// The endpoints.
    #[serde(default, deserialize_with = "or_default")]
    pub endpoints: Vec<Value>,
    /// The ports all of them have.
    #[serde(default, deserialize_with = "or_default")]
    pub ports: Vec<Value>,
}

impl View for EndpointSlice {
    fn meta(&self) -> &Meta {
        &self.meta
    }

    fn meta_mut(&mut self) -> &mut Meta {
        &mut self.meta
    }

    fn index(&self, add: &mut dyn FnMut(Index, &str)) {
        if let Some(service) = self.meta.labels.get(SERVICE_NAME_LABEL) {
            add(Index::Service, &format!("{}/{service}", self.meta.namespace));
        }
        let addresses = self.endpoints.iter().filter_map(|one| one["addresses"].as_array());
        for address in addresses.flatten().filter_map(Value::as_str) {
            add(Index::Address, address);
        }
    }
}

impl Typed for EndpointSlice {
    fn kind() -> &'static Kind {
        &ENDPOINT_SLICE
    }
}
