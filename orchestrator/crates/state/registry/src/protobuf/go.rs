//! Go's JSON encoding, derived from the table: a struct that is not a pointer is always written, an
//! empty scalar with `omitempty` never.

use serde_json::{Map, Value, json};

use super::{Message, Rule, TABLE, Type, is_empty};

/// Adds and removes zero values in an object of a built-in kind, as Go's encoder would.
pub(crate) fn as_go_writes(object: &mut Value) {
    if let Some(message) = TABLE.message_for(object) {
        encode_message(message, object);
    }
}

/// An object of a kind before anything is set.
pub(crate) fn zero(api_version: &str, kind: &str) -> Value {
    let mut zero = json!({"apiVersion": api_version, "kind": kind});
    as_go_writes(&mut zero);
    if let Some(message) = TABLE.message_for(&zero) {
        add_nulls(message, &mut zero);
    }
    zero
}

/// Fields behind feature gates that are off by default, by message: upstream drops them.
pub(super) fn disabled(message: &str) -> &'static [&'static str] {
    match message.rsplit('.').next().unwrap_or(message) {
        "ClusterTrustBundleProjection"
        | "DownwardAPIVolumeFile"
        | "KeyToPath"
        | "PodCertificateProjection"
        | "ServiceAccountTokenProjection" => &["user"],
        "ConfigMapVolumeSource"
        | "DownwardAPIVolumeSource"
        | "ProjectedVolumeSource"
        | "SecretVolumeSource" => &["defaultUser"],
        "ContainerStatus" | "Lifecycle" => &["stopSignal"],
        "CSINodeStatus" => &["storageHealth"],
        "Device" => &["nodeAllocatableResources"],
        "DeviceAttribute" => &["bools", "ints", "strings", "versions"],
        "DeviceCounterConsumption" => &["compatibilityGroups"],
        "DeviceRequestAllocationResult" => &["skipNodeOperations"],
        "DeviceSubRequest" | "ExactDeviceRequest" => &["derivedAttributes"],
        "EmptyDirVolumeSource" | "GRPCAction" => &["mode"],
        "HTTPGetAction" => &["protocol"],
        "JobSpec" => &["scheduling"],
        "LeaseSpec" => &["preferredHolder", "strategy"],
        "NodeSpec" => &["podPreemptionPolicy"],
        "PersistentVolumeClaimStatus" => &["healthStatus"],
        "PodSpec" => &["evictionResponders", "schedulingGroup"],
        "PodStatus" => &["nodeAllocatableResourceClaimStatuses", "volumeHealth"],
        "ResourceSliceSpec" => &["partitionTypeAttribute", "skipNodeOperations"],
        "VolumeMount" => &["bindMountOptions"],
        _ => &[],
    }
}

fn encode_message(message: &'static Message, value: &mut Value) {
    let Value::Object(fields) = value else { return };
    if message.is_union {
        return message.fields.iter().for_each(|variant| descend(&variant.ty, value));
    }
    let layout = message.layout();
    fields.retain(|name, value| {
        let Some(member) = layout.member(name) else { return true };
        let field = &member.field;
        descend(&field.ty, value);
        let is_scalar = matches!(field.ty, Type::String | Type::Bytes | Type::Bool | Type::Int);
        let is_omitted = is_scalar && field.rule == Rule::Omit && is_empty(value);
        !is_omitted && !member.disabled
    });
    for unset in &layout.unset {
        if !unset.zero.is_null() && !fields.contains_key(unset.name) {
            fields.insert(unset.name.to_owned(), unset.zero.clone());
        }
    }
}

fn descend(ty: &Type, value: &mut Value) {
    match (ty, value) {
        (Type::List(item), Value::Array(items)) => {
            items.iter_mut().for_each(|element| descend(item, element))
        }
        (Type::Map(item), Value::Object(items)) => {
            items.values_mut().for_each(|element| descend(item, element))
        }
        (Type::Message(id), value) => encode_message(id.get(), value),
        _ => {}
    }
}

/// `None` where Go writes `null`.
pub(super) fn zero_of(ty: &Type) -> Option<Value> {
    let mut zero = match ty {
        Type::String => json!(""),
        Type::Bool => json!(false),
        Type::Int | Type::IntOrString => json!(0),
        Type::Quantity => json!("0"),
        Type::Message(id) if !id.get().is_list => Map::new().into(),
        _ => return None,
    };
    descend(ty, &mut zero);
    Some(zero)
}

/// A list without `omitempty` exists in the empty object, so that no manager owns it as a whole.
fn add_nulls(message: &Message, zero: &mut Value) {
    for field in &message.fields {
        match (&field.ty, zero.get_mut(field.name)) {
            (Type::Message(id), Some(inner)) => add_nulls(id.get(), inner),
            (Type::List(_) | Type::Map(_), None) if field.rule == Rule::Keep => {
                zero[field.name] = Value::Null
            }
            _ => {}
        }
    }
}
