//! Probes and lifecycle hooks of containers.

use serde_json::Value;

use crate::validate::error::{Causes, Path, items, text};
use crate::validate::names;

/// Checks the probes and hooks of a container. An init container that ends has no use for them.
pub(super) fn check(
    container: &Value,
    long_running: bool,
    grace: i64,
    path: &Path,
    causes: &mut Causes,
) {
    for kind in ["lifecycle", "livenessProbe", "readinessProbe", "startupProbe"] {
        let Some(value) = container.get(kind) else { continue };
        let path = path.child(kind);
        if !long_running {
            let why = "may not be set for init containers without restartPolicy=Always";
            causes.forbidden(&path, why);
        } else if kind == "lifecycle" {
            for hook in ["postStart", "preStop"] {
                if let Some(action) = value.get(hook) {
                    handler(action, grace, &path.child(hook), causes);
                }
            }
        } else {
            probe(value, kind == "readinessProbe", grace, &path, causes);
        }
    }
}

fn probe(probe: &Value, of_readiness: bool, grace: i64, path: &Path, causes: &mut Causes) {
    handler(probe, grace, path, causes);

    let counts = [
        "initialDelaySeconds",
        "timeoutSeconds",
        "periodSeconds",
        "successThreshold",
        "failureThreshold",
    ];
    for field in counts {
        causes.not_negative(&path.child(field), probe.get(field));
    }

    let own = path.child("terminationGracePeriodSeconds");
    if let Some(seconds) = probe.get("terminationGracePeriodSeconds").and_then(Value::as_i64) {
        if seconds <= 0 {
            causes.invalid(&own, seconds, "must be greater than 0");
        }
        if of_readiness {
            causes.invalid(&own, seconds, "must not be set for readinessProbes");
        }
    }

    let successes = probe.get("successThreshold").and_then(Value::as_i64).unwrap_or(1);
    if !of_readiness && successes != 1 {
        causes.invalid(&path.child("successThreshold"), successes, "must be 1");
    }
}

fn handler(action: &Value, grace: i64, path: &Path, causes: &mut Causes) {
    let kinds = ["exec", "httpGet", "tcpSocket", "grpc", "sleep"];
    let mut set = kinds.into_iter().filter_map(|kind| Some((kind, action.get(kind)?)));
    let Some((kind, first)) = set.next() else {
        return causes.required(path, "must specify a handler type");
    };
    for (extra, _) in set {
        causes.forbidden(&path.child(extra), "may not specify more than 1 handler type");
    }

    let path = path.child(kind);
    match kind {
        "exec" if first.get("command").is_none_or(|command| command == &Value::from([(); 0])) => {
            causes.required(&path.child("command"), "");
        }
        "httpGet" => {
            target_port(first.get("port"), &path.child("port"), causes);
            causes.supported(&path.child("scheme"), first.get("scheme"), &["HTTP", "HTTPS"]);
            for (_, header) in items(first, "httpHeaders", &path) {
                let name = text(header, "name");
                causes.invalid_all(&path.child("httpHeaders"), name, names::header_name(name));
            }
        }
        "tcpSocket" | "grpc" => target_port(first.get("port"), &path.child("port"), causes),
        "sleep" => {
            let seconds = first.get("seconds").and_then(Value::as_i64).unwrap_or(0);
            if !(0..=grace).contains(&seconds) {
                let why = format!(
                    "must be non-negative and less than terminationGracePeriodSeconds ({grace})"
                );
                causes.invalid(&path, seconds, &why);
            }
        }
        _ => {}
    }
}

/// A port by number or by name.
pub(in crate::kinds) fn target_port(port: Option<&Value>, path: &Path, causes: &mut Causes) {
    match port {
        Some(Value::String(name)) => causes.invalid_all(path, name, names::port_name(name)),
        Some(number) => causes.port(path, Some(number)),
        None => causes.port(path, Some(&Value::from(0))),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn errors(field: &str, value: Value) -> Vec<String> {
        let mut causes = Causes::default();
        check(&json!({field: value}), true, 30, &Path::root("c"), &mut causes);
        let causes = causes.into_vec();
        causes.into_iter().map(|cause| format!("{}: {}", cause.field, cause.message)).collect()
    }

    #[test]
    fn every_kind_of_handler_is_known() {
        for good in [
            json!({"exec": {"command": ["true"]}}),
            json!({"httpGet": {"port": "web", "path": "/", "scheme": "HTTPS",
                "httpHeaders": [{"name": "X-A", "value": "b"}]}}),
            json!({"tcpSocket": {"port": 80}}),
            json!({"grpc": {"port": 80, "service": ""}}),
        ] {
            assert_eq!(errors("livenessProbe", good), Vec::<String>::new());
        }
        let hooks = json!({
            "preStop": {"sleep": {"seconds": 5}}, "postStart": {"exec": {"command": ["true"]}},
        });
        assert_eq!(errors("lifecycle", hooks), Vec::<String>::new());
        assert_eq!(errors("lifecycle", json!({"preStop": {"sleep": {"seconds": 31}}})).len(), 1);
    }

    #[test]
    fn there_is_one_handler_and_it_is_whole() {
        assert_eq!(
            errors("readinessProbe", json!({})),
            ["c.readinessProbe: Required value: must specify a handler type"]
        );
        assert_eq!(
            errors("readinessProbe", json!({"exec": {"command": []}})),
            ["c.readinessProbe.exec.command: Required value"]
        );
        let two = json!({"httpGet": {"port": 80}, "tcpSocket": {"port": "web"}});
        assert_eq!(
            errors("livenessProbe", two),
            ["c.livenessProbe.tcpSocket: Forbidden: may not specify more than 1 handler type"]
        );
    }
}
