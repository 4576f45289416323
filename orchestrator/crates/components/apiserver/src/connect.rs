//! Admission of connections to pods, Services and nodes.

use percent_encoding::percent_decode_str;
use serde_json::{Value, json};

use super::dispatch::Server;
use super::route::{Query, Target};
use api::{Key, Object, Status};
use registry::{Actor, Warnings, WriteOptions};

/// Refuses an exec, an attach, a port-forward or a proxy request if a hook does.
pub(super) async fn admit(
    server: &Server,
    actor: &Actor,
    target: &Target,
    query: &Query,
    warnings: &Warnings,
) -> Result<(), Status> {
    // Hooks judge the path as the backend will read it.
    let path = percent_decode_str(target.rest.as_deref().unwrap_or_default()).decode_utf8_lossy();
    let mut options = match (target.resource.as_str(), target.subresource.as_deref()) {
        ("pods", Some("exec")) => {
            json!({"kind": "PodExecOptions", "command": query.all("command").collect::<Value>()})
        }
        ("pods", Some("attach")) => json!({"kind": "PodAttachOptions"}),
        ("pods", Some("portforward")) => {
            let ports = query.all("ports").flat_map(|list| list.split(',')).map(str::parse::<u16>);
            let ports = ports.collect::<Result<Vec<_>, _>>();
            let ports = ports.map_err(|why| Status::bad_request(format!("ports: {why}")))?;
            let mut options = json!({"kind": "PodPortForwardOptions"});
            if !ports.is_empty() {
                options["ports"] = ports.into();
            }
            options
        }
        ("pods", Some("proxy")) => json!({"kind": "PodProxyOptions", "path": path}),
        ("nodes", Some("proxy")) => json!({"kind": "NodeProxyOptions", "path": path}),
        ("services", Some("proxy")) => json!({"kind": "ServiceProxyOptions", "path": path}),
        _ => return Ok(()),
    };

    options["apiVersion"] = "v1".into();
    if target.rest.is_none() {
        for flag in ["stdin", "stdout", "stderr", "tty"].into_iter().filter(|flag| query.flag(flag))
        {
            options[flag] = true.into();
        }
        if let Some(name) = query.get("container") {
            options["container"] = name.into();
        }
    }

    let sent = Object::from_value(options).expect("made as one");
    let kinds = server.registry.catalog().now();
    let kind = kinds.find(&target.group, &target.version, &target.resource);
    let (Some(kind), Some(name), Some(subresource)) = (kind, &target.name, &target.subresource)
    else {
        return Ok(());
    };

    let key = Key { namespace: target.namespace.clone(), name: name.clone() };
    let options = WriteOptions { warnings: warnings.clone(), ..WriteOptions::default() };
    let admitted =
        server.registry.admit_subresource(actor, kind, &key, subresource, sent, &options);
    Box::pin(admitted).await.map(drop)
}
