//! The Services of other namespaces that the earlier objects called, by the rules of `why`, and
//! those that the workloads' Secrets and ConfigMaps mention.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use object_model::{Key, Object};
use pod_health::why::{Address, ClusterName, called_by};
use serde_json::json;

use crate::rewind::past::{Contents, ONLY_METADATA, Versions, list};
use crate::rewind::scope::{goes_back, is_revision};
use crate::rewind::step::{Remedy, Step};
use crate::rewind::{references, settings, text, workloads};
use crate::{Client, Discovery, Error, JSON, pages};

const SUBJECT: &str = "Services of other namespaces";

/// Fills in [`Contents::callees`]. No write depends on it, so a failure is only reported.
pub(crate) async fn find(client: &Client, discovery: &Discovery, contents: &mut Contents) {
    let Ok(resource) = discovery.find("services") else { return };
    let mut keys = keys(contents);
    keys.extend(mentioned_services(client, contents).await);

    for key in keys {
        let namespace = key.namespace.as_deref().unwrap_or_default();
        let path = resource.path(Some(namespace), Some(key.name.as_str()));
        match read(client, &pages::path_at(&path, Some(contents.at)), &path).await {
            Ok(sides) => {
                contents.callees.push(Versions::new(resource.clone(), namespace, &key.name, sides));
            }
            // The name was that of no Service, as with `example.com`.
            Err(error) if matches!(error.code(), Some(400 | 404)) => {}
            Err(error) if error.code() == Some(403) => {
                contents.unread.note_outside(SUBJECT, &error)
            }
            Err(error) => {
                contents.unread.note_outside(SUBJECT, &error);
                break;
            }
        }
    }
}

/// A word of a Secret must not get into a URL, and so into a log, unless it names a Service. So all
/// but full names are compared with the list of Services here.
async fn mentioned_services(client: &Client, contents: &mut Contents) -> BTreeSet<Key> {
    let mut names = mentions(contents);
    let mut existing = BTreeSet::new();
    if names.iter().any(|name| !name.is_certain) {
        match list(client, "/api/v1/services", ONLY_METADATA, Some(contents.at)).await {
            Ok(services) => {
                let services = services.into_iter().filter_map(Object::from_value);
                existing.extend(services.map(|service| service.key()));
            }
            Err(error) => contents.unread.note_outside(SUBJECT, &error),
        }
    }

    names.retain(|name| name.is_certain || existing.contains(&name.service));
    names.into_iter().map(|name| name.service).collect()
}

/// The words in the earlier workloads' settings that could name a Service of another namespace.
pub(crate) fn mentions(contents: &Contents) -> Vec<ClusterName> {
    let mut read = BTreeSet::new();
    for versions in contents.objects.iter().filter(|it| goes_back(it) && !is_revision(it)) {
        if let Some(pod) = earlier_pod(versions) {
            read.extend(settings::read_by(&pod).into_iter().map(|read| read.name));
        }
    }

    let mut hosts = BTreeSet::new();
    for setting in contents.objects.iter().filter(|versions| read.contains(&versions.name())) {
        for value in earlier_values(setting) {
            let words = value.split(|c: char| !c.is_ascii_alphanumeric() && !".-".contains(c));
            let words = words.map(|word| word.trim_matches('.'));
            let dotted = words.filter(|word| word.contains('.') && !word.contains(".."));
            hosts.extend(dotted.map(str::to_lowercase));
        }
    }

    let namespace = contents.namespace.as_str();
    let addresses = hosts.into_iter().map(|host| Address { host, port: None });
    let names = addresses.flat_map(|address| address.cluster_names(namespace));
    names.filter(|name| name.service.namespace.as_deref() != Some(namespace)).collect()
}

fn earlier_values(setting: &Versions) -> Vec<String> {
    let data = setting.past.as_ref().and_then(|past| past["data"].as_object());
    let values = data.into_iter().flatten().map(|(_, value)| text(value));
    if setting.kind() == "Secret" {
        values.filter_map(|value| String::from_utf8(STANDARD.decode(value).ok()?).ok()).collect()
    } else {
        values.map(str::to_owned).collect()
    }
}

/// A pod with the spec that a workload had.
fn earlier_pod(workload: &Versions) -> Option<Object> {
    let spec = workload.past.as_ref()?.get(workloads::pod_spec(workload)?);
    Object::from_value(json!({"spec": spec}))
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

        if let Some(pod) = earlier_pod(versions) {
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
