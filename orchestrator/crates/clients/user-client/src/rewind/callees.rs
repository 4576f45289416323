//! The Services of other namespaces that the earlier objects called, by the rules of `why`.

use std::collections::BTreeSet;

use object_model::{Key, Object};
use pod_health::why::{Address, called_by};
use serde_json::json;

use crate::rewind::past::{Contents, Versions};
use crate::rewind::scope::{goes_back, is_revision};
use crate::rewind::step::{Remedy, Step};
use crate::rewind::{references, workloads};
use crate::{Client, Discovery, Error, JSON, pages};

/// Fills in [`Contents::callees`]. No write depends on it, so a failure is only reported.
pub(crate) async fn find(client: &Client, discovery: &Discovery, contents: &mut Contents) {
    let Ok(resource) = discovery.find("services") else { return };
    for key in keys(contents) {
        let namespace = key.namespace.as_deref().unwrap_or_default();
        let path = resource.path(Some(namespace), Some(key.name.as_str()));
        match read(client, &pages::path_at(&path, Some(contents.at)), &path).await {
            Ok(sides) => {
                contents.callees.push(Versions::new(resource.clone(), namespace, &key.name, sides));
            }
            // The name was that of no Service, as with `example.com`, or the user may not know.
            Err(error) if matches!(error.code(), Some(400 | 403 | 404)) => {}
            Err(error) => {
                contents.unread.unchecked.insert("Services of other namespaces", error.message());
                break;
            }
        }
    }
}

async fn read(client: &Client, past_path: &str, path: &str) -> Result<[Option<Object>; 2], Error> {
    let past = Object::from_value(client.get(past_path, JSON).await?);
    match client.get(path, JSON).await {
        Err(error) if error.code() == Some(404) => Ok([past, None]),
        live => Ok([past, Object::from_value(live?)]),
    }
}

/// The Services outside the namespace that arguments, variables, aliases and routes may have meant.
pub(crate) fn keys(contents: &Contents) -> BTreeSet<Key> {
    let config_maps = contents.objects.iter().filter(|versions| versions.kind() == "ConfigMap");
    let settings = Vec::from_iter(config_maps.filter_map(|versions| versions.past.clone()));

    let mut keys = BTreeSet::new();
    let mut addresses = BTreeSet::new();
    for versions in &contents.objects {
        let Some(past) = &versions.past else { continue };
        if versions.namespace != contents.namespace || !goes_back(versions) || is_revision(versions)
        {
            continue;
        }

        if let Some(spec) = workloads::pod_spec(versions)
            && let Some(pod) = Object::from_value(json!({"spec": past.get(spec)}))
        {
            addresses.extend(called_by(&pod, &settings, &[]).into_iter().map(|call| call.0));
        }
        if let Some(host) = past.text("/spec/externalName") {
            addresses.insert(Address { host: host.trim_end_matches('.').to_owned(), port: None });
        }
        for target in references::of(past) {
            if target.kind == "Service" && !target.namespace.is_empty() {
                keys.insert(Key::namespaced(&target.namespace, &target.name));
            }
        }
    }

    let names = addresses.iter().flat_map(|address| address.cluster_names(&contents.namespace));
    keys.extend(names.map(|name| name.service));
    keys.retain(|key| key.namespace.as_deref() != Some(contents.namespace.as_str()));
    keys
}

/// The step for one of [`Contents::callees`]; `None` if its callers notice no difference.
pub(crate) fn step<'a>(contents: &Contents, service: &'a Versions) -> Option<Step<'a>> {
    let past = service.past.as_ref()?;
    let change = match &service.live {
        None => "was deleted",
        Some(live) if !past.same_at(live, "/spec/externalName") => "has another external name",
        Some(live) if !past.same_at(live, "/spec/selector") => "has another selector",
        Some(live) if !has_ports_of(live, past) => "has other ports",
        Some(_) => return None,
    };
    let reason = format!(
        "this Service of the namespace {} {change}, and the namespace {} calls it",
        service.namespace, contents.namespace
    );
    Some(Step::leave(contents, service, &reason, Remedy::RewindByName))
}

fn has_ports_of(live: &Object, past: &Object) -> bool {
    past.items("/spec/ports").iter().all(|earlier| {
        live.items("/spec/ports").iter().any(|port| {
            ["port", "protocol", "targetPort"].into_iter().all(|key| port[key] == earlier[key])
        })
    })
}
