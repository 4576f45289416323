//! The `RuntimeClass` plugin: a pod takes overhead, node selector and tolerations from its class.

use crate::Registry;
use api::kinds::{POD, RUNTIME_CLASS};
use api::object::escape;
use api::validate::error::{entries, list};
use api::{Key, Object, Status, resources};

impl Registry {
    pub(super) async fn apply_runtime_class(&self, pod: &mut Object) -> Result<(), Status> {
        let class = match pod.text("/spec/runtimeClassName") {
            None => Ok(serde_json::Value::Null),
            Some(name) => {
                let class =
                    self.find(&RUNTIME_CLASS, &Key::cluster(name)).await?.map(Object::into_value);
                class.ok_or_else(|| format!("pod rejected: RuntimeClass {name:?} not found"))
            }
        };
        let applied = class.and_then(|class| apply(pod, &class));
        applied.map_err(|why| Status::forbidden(&POD, pod.name(), &why))
    }
}

fn apply(pod: &mut Object, class: &serde_json::Value) -> Result<(), String> {
    let own = resources::read(&pod["spec"]["overhead"]);
    let fixed = &class["overhead"]["podFixed"];
    if !own.is_empty() && own != resources::read(fixed) {
        let why = if fixed.is_null() {
            "Pod Overhead set without corresponding RuntimeClass defined Overhead"
        } else {
            "Pod's Overhead doesn't match RuntimeClass's defined Overhead"
        };
        return Err(format!("pod rejected: {why}"));
    }
    if !fixed.is_null() {
        pod.set("/spec/overhead", fixed.clone());
    }
    for (key, value) in entries(&class["scheduling"], "nodeSelector") {
        let field = format!("/spec/nodeSelector/{}", escape(key));
        let value = value.as_str().unwrap_or("");
        if let Some(own) = pod.text(&field).filter(|own| *own != value) {
            return Err(format!(
                "conflict: runtimeClass.scheduling.nodeSelector[{key}] = {value}; \
                 pod.spec.nodeSelector[{key}] = {own}"
            ));
        }
        pod.set(&field, value);
    }
    for toleration in list(&class["scheduling"]["tolerations"]) {
        pod.add_item("/spec/tolerations", toleration);
    }
    Ok(())
}
