//! Describes one container of a pod or of a pod template.

use api::Quantity;
use serde_json::Value;

use super::page::{Page, host_port, or, sorted_by, strings};
use crate::print::{entries, items, text};

/// `status` and the pod's `metadata` are null where there are none.
pub(super) fn describe(page: &mut Page, container: &Value, status: &Value, metadata: &Value) {
    page.optional(status, &["    Container ID:\t{containerID}"]);
    page.lines(container, &["    Image:\t{image}"]);
    page.optional(status, &["    Image ID:\t{imageID}"]);
    ports(page, container, "Port", "{containerPort}/{protocol}");
    ports(page, container, "Host Port", "{hostPort|0}/{protocol}");
    let seccomp = ["    SeccompProfile:\t{type?}", "      LocalhostProfile:\t{localhostProfile?}"];
    page.lines(&container["securityContext"]["seccompProfile"], &seccomp);
    for (title, words) in
        [("    Command:", &container["command"]), ("    Args:", &container["args"])]
    {
        page.optional(words, &[title]);
        for line in strings(words).into_iter().flat_map(|word| word.split('\n')) {
            page.line(&format!("      {line}"));
        }
    }
    if !status.is_null() {
        state(page, "State", &status["state"]);
        if status["lastState"]["terminated"].is_object() {
            state(page, "Last State", &status["lastState"]);
        }
        page.lines(
            status,
            &["    Ready:\t{ready:bool|False}", "    Restart Count:\t{restartCount|0}"],
        );
    }
    resources(page, &container["resources"], "    ");
    probe(page, "Liveness", &container["livenessProbe"]);
    probe(page, "Readiness", &container["readinessProbe"]);
    probe(page, "Startup", &container["startupProbe"]);
    environment(page, container, metadata);
    mounts(page, container);
}

pub(super) fn resources(page: &mut Page, resources: &Value, indent: &str) {
    for (title, amounts) in [("Limits", &resources["limits"]), ("Requests", &resources["requests"])]
    {
        page.optional(amounts, &[&format!("{indent}{title}:")]);
        for (name, amount) in entries(amounts) {
            page.line(&format!("{indent}  {name}:\t{}", text(amount)));
        }
    }
}

fn ports(page: &mut Page, container: &Value, title: &str, template: &str) {
    let port = |port: &Value| page.text(port, template) + &page.text(port, " ({name?})");
    let ports = Vec::from_iter(items(&container["ports"]).iter().map(port));
    let plural = if ports.len() > 1 { "s" } else { "" };
    page.line(&format!("    {title}{plural}:\t{}", or(&ports.join(", "), "<none>")));
}

fn state(page: &mut Page, title: &str, state: &Value) {
    const RUNNING: &[&str] = &["      Started:\t{running.startedAt:time}"];
    const WAITING: &[&str] = &["      Reason:\t{waiting.reason?}"];
    const TERMINATED: &[&str] = &[
        "      Reason:\t{terminated.reason?}",
        "      Message:\t{terminated.message?}",
        "      Exit Code:\t{terminated.exitCode|0}",
        "      Signal:\t{terminated.signal?}",
        "      Started:\t{terminated.startedAt:time}",
        "      Finished:\t{terminated.finishedAt:time}",
    ];
    let (name, details) = match entries(state).next().map(|(name, _)| name.as_str()) {
        Some("running") => ("Running", RUNNING),
        Some("terminated") => ("Terminated", TERMINATED),
        _ => ("Waiting", WAITING),
    };
    page.line(&format!("    {title}:\t{name}"));
    page.lines(state, details);
}

fn probe(page: &mut Page, title: &str, probe: &Value) {
    const HANDLERS: [&str; 3] = [
        "exec {exec.command?}",
        "tcp-socket {tcpSocket.host}:{tcpSocket.port?}",
        "grpc <pod>:{grpc.port?} {grpc.service}",
    ];
    const TIMING: &str = "delay={initialDelaySeconds|0}s timeout={timeoutSeconds|0}s \
                          period={periodSeconds|0}s successThreshold={successThreshold|0} \
                          failureThreshold={failureThreshold|0}";
    if probe.is_null() {
        return;
    }
    let http = probe.get("httpGet").map(|get| format!("http-get {}", url(get)));
    let handler = http.or_else(|| HANDLERS.iter().find_map(|template| page.fill(probe, template)));
    let handler = handler.as_deref().unwrap_or("unknown");
    page.line(&format!("    {title}:\t{handler} {}", page.text(probe, TIMING)));
}

fn url(get: &Value) -> String {
    let escape = |letter: char| match letter {
        '$' | '&' | '+' | ',' | '/' | ';' | '=' | '@' => letter.to_string(),
        _ => user_client::escape(&letter.to_string()),
    };
    let path = String::from_iter(text(&get["path"]).chars().map(escape));
    let slash = if path.is_empty() || path.starts_with('/') { "" } else { "/" };
    let address = host_port(text(&get["host"]), &get["port"]);
    format!("{}://{address}{slash}{path}", text(&get["scheme"]).to_lowercase())
}

fn environment(page: &mut Page, container: &Value, metadata: &Value) {
    page.optional(&container["envFrom"], &["    Environment Variables from:"]);
    for from in items(&container["envFrom"]) {
        let (kind, source) = match from.get("secretRef") {
            Some(secret) => ("Secret", secret),
            None => ("ConfigMap", &from["configMapRef"]),
        };
        let name = text(&source["name"]);
        let prefix = page.text(from, " with prefix '{prefix?}'");
        page.line(&format!(
            "      {name}\t{kind}{prefix}\tOptional: {}",
            source["optional"] == true
        ));
    }
    let variables = items(&container["env"]);
    page.line(if variables.is_empty() { "    Environment:\t<none>" } else { "    Environment:" });
    for variable in variables {
        let value = match entries(&variable["valueFrom"]).next() {
            None => Some(text(&variable["value"]).replace('\n', "\n      \t")),
            Some((kind, source)) => value_from(page, kind, source, container, metadata),
        };
        if let Some(value) = value {
            page.line(&format!("      {}:\t{value}", text(&variable["name"])));
        }
    }
}

fn value_from(
    page: &Page,
    kind: &str,
    source: &Value,
    container: &Value,
    metadata: &Value,
) -> Option<String> {
    let template = match kind {
        "secretKeyRef" => "<set to the key '{key}' in secret '{name}'>\tOptional: {optional|false}",
        "configMapKeyRef" => {
            "<set to the key '{key}' of config map '{name}'>\tOptional: {optional|false}"
        }
        "fieldRef" => " ({apiVersion}:{fieldPath})",
        "resourceFieldRef" => " ({resource})",
        _ => return None,
    };
    let value = match (kind, text(&source["fieldPath"]).strip_prefix("metadata.")) {
        ("fieldRef", Some(field @ ("name" | "namespace"))) => text(&metadata[field]).to_owned(),
        ("resourceFieldRef", _) => resource_value(source, container).unwrap_or_default(),
        _ => String::new(),
    };
    Some(value + &page.text(source, template))
}

/// A request or limit in units of the divisor, rounded up.
fn resource_value(source: &Value, container: &Value) -> Option<String> {
    let (side, name) = text(&source["resource"]).split_once('.')?;
    let amount = Quantity::from_json(&container["resources"][side][name]).unwrap_or_default();
    if amount.is_zero() && side == "limits" && matches!(name, "cpu" | "memory") {
        return Some("node allocatable".into());
    }
    let divisor = Quantity::from_json(&source["divisor"]).filter(|divisor| !divisor.is_zero());
    let divisor = divisor.map_or(1000, Quantity::milli);
    Some(amount.milli().unsigned_abs().div_ceil(divisor.unsigned_abs()).to_string())
}

fn mounts(page: &mut Page, container: &Value) {
    let mounts = sorted_by(&container["volumeMounts"], "mountPath");
    let none = if mounts.is_empty() { "\t<none>" } else { "" };
    page.line(&format!("    Mounts:{none}"));
    for mount in &mounts {
        let place = page.text(mount, "{mountPath} from {name}");
        let mode = if mount["readOnly"] == true { "ro" } else { "rw" };
        page.line(&format!(
            "      {place} ({mode}{})",
            page.text(mount, ",path={subPath:quoted?}")
        ));
    }
    page.optional(&container["volumeDevices"], &[&format!("    Devices:{none}")]);
    page.each(
        &sorted_by(&container["volumeDevices"], "devicePath"),
        &["      {devicePath} from {name}"],
    );
}
