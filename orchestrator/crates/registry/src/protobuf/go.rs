//! Go's JSON encoding, derived from the table: a struct that is not a pointer is always written, an
//! empty scalar with `omitempty` never.

use serde_json::{Map, Value, json};

use super::{INLINE, Message, Rule, TABLE, Type, VARIANT, is_empty};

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
fn disabled(message: &str) -> &'static [&'static str] {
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

fn encode_message(message: &Message, value: &mut Value) {
    for field in message.fields.values() {
        if matches!(field.name, INLINE | VARIANT) {
            descend(&field.ty, value);
            continue;
        }
        let Value::Object(fields) = value else { return };
        let is_scalar = matches!(field.ty, Type::String | Type::Bytes | Type::Bool | Type::Int);
        match fields.get_mut(field.name) {
            Some(value) if is_scalar && field.rule == Rule::Omit && is_empty(value) => {
                fields.remove(field.name);
            }
            Some(value) => descend(&field.ty, value),
            None if matches!(field.rule, Rule::Pointer | Rule::Nullable) => {}
            None if is_scalar && field.rule == Rule::Omit => {}
            None => fields.extend(zero_of(&field.ty).map(|zero| (field.name.to_owned(), zero))),
        }
    }
}

fn descend(ty: &Type, value: &mut Value) {
    match (ty, value) {
        (Type::List(item), Value::Array(items)) => {
            items.iter_mut().for_each(|one| descend(item, one))
        }
        (Type::Map(item), Value::Object(items)) => {
            items.values_mut().for_each(|one| descend(item, one))
        }
        (Type::Message(name), value) => {
            if let (Ok(message), Some(fields)) = (TABLE.message(name), value.as_object_mut()) {
                disabled(name).iter().for_each(|field| drop(fields.remove(*field)));
                encode_message(message, value);
            }
        }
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
        Type::Message(name) if !TABLE.message(name).ok()?.is_list => Map::new().into(),
        _ => return None,
    };
    descend(ty, &mut zero);
    Some(zero)
}

/// A list without `omitempty` exists in the empty object, so that no manager owns it as a whole.
fn add_nulls(message: &Message, zero: &mut Value) {
    for field in message.fields.values() {
        match (&field.ty, zero.get_mut(field.name)) {
            (Type::Message(name), Some(inner)) => {
                TABLE.message(name).into_iter().for_each(|message| add_nulls(message, inner))
            }
            (Type::List(_) | Type::Map(_), None) if field.rule == Rule::Keep => {
                zero[field.name] = Value::Null
            }
            _ => {}
        }
    }
}
