//! The command that a pod names in its annotations, which runs before the pod is frozen for a copy.

use std::time::Duration;

use super::NodePods;
use api::Object;
use volume_files::{Error, Result};

/// A JSON array of the program and its arguments, or a line for `/bin/sh`.
const COMMAND: &str = "volumes.orchestrator.local/hook-command";
/// The container in which the command runs; by default the pod's first.
const CONTAINER: &str = "volumes.orchestrator.local/hook-container";
const TIMEOUT: &str = "volumes.orchestrator.local/hook-timeout";
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(60);
const TIMEOUT_MAX: Duration = Duration::from_secs(3600);

#[derive(Debug, PartialEq, Eq)]
struct Hook {
    command: Vec<String>,
    container: String,
    timeout: Duration,
}

impl Hook {
    fn of(pod: &Object) -> Result<Option<Self>, String> {
        let Some(text) = pod.annotation(COMMAND) else { return Ok(None) };
        let command: Vec<String> = if is_array(text) {
            serde_json::from_str(text)
                .map_err(|why| format!("{COMMAND} is not a JSON array of strings: {why}"))?
        } else {
            ["/bin/sh", "-c", text].map(str::to_owned).into()
        };
        if command.is_empty() {
            return Err(format!("{COMMAND} is empty"));
        }

        let containers = ["/spec/containers", "/spec/initContainers"].map(|list| pod.items(list));
        let mut names = containers.into_iter().flatten().filter_map(|it| it["name"].as_str());
        let wanted = pod.annotation(CONTAINER);
        let container = names.find(|name| wanted.is_none_or(|wanted| wanted == *name));
        let container =
            container.ok_or_else(|| format!("{CONTAINER} names no container of the pod"))?;

        let timeout = pod.annotation(TIMEOUT).map_or(Some(TIMEOUT_DEFAULT), base::duration::parse);
        let timeout = timeout.filter(|timeout| !timeout.is_zero() && *timeout <= TIMEOUT_MAX);
        let timeout =
            timeout.ok_or_else(|| format!("{TIMEOUT} must be like 30s, and at most 1h"))?;
        Ok(Some(Self { command, container: container.to_owned(), timeout }))
    }
}

/// Whether a command is meant as a JSON array, even a malformed one. A line for the shell can begin
/// with `[` too, as in `[ "$DUMP" = yes ] && dump`.
fn is_array(text: &str) -> bool {
    let Some(rest) = text.trim().strip_prefix('[') else { return false };
    let mut items = serde_json::Deserializer::from_str(rest).into_iter::<String>();
    let has_comma = items.next().is_some_and(|first| first.is_ok())
        && rest[items.byte_offset()..].trim_start().starts_with(',');
    has_comma || rest.starts_with('"') || serde_json::from_str::<serde_json::Value>(text).is_ok()
}

pub(super) fn is_declared(pod: &Object) -> bool {
    pod.annotation(COMMAND).is_some()
}

/// Runs the pod's hook, if it has one and its container runs. Dropping the future kills it.
pub(super) async fn run(pods: &dyn NodePods, pod: &Object) -> Result<()> {
    let key = pod.key();
    let failed = |why: String| Error::other(why).context(format!("the hook of pod {key}"));
    let Some(hook) = Hook::of(pod).map_err(failed)? else { return Ok(()) };
    let Some(output) = pods.exec(&key, &hook.container, &hook.command, hook.timeout).await else {
        return Ok(());
    };

    let output = output.map_err(failed)?;
    if output.code == 0 {
        return Ok(());
    }

    // The output may hold data that must not appear in events.
    let text = String::from_utf8_lossy(&output.text);
    logging::warn!(pod = %key, output = %text, "the hook before a copy of a volume has failed");
    Err(failed(format!("it exited with {}; the node's log has its output", output.code)))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn hook(annotations: Value) -> Result<Option<Hook>, String> {
        let spec = json!({"containers": [{"name": "a"}, {"name": "b"}]});
        let pod = json!({"metadata": {"name": "p", "annotations": annotations}, "spec": spec});
        Hook::of(&Object::from_value(pod).expect("an object"))
    }

    #[test]
    fn a_hook_is_a_line_or_an_array_and_a_wrong_one_names_its_annotation() {
        let expected = |command: &[&str], container: &str, seconds| {
            let command = command.iter().map(|word| (*word).to_owned()).collect();
            let timeout = Duration::from_secs(seconds);
            Ok(Some(Hook { command, container: container.into(), timeout }))
        };
        assert_eq!(hook(json!({})), Ok(None));
        for line in ["[ -f x ] && dump", r#"[ "$A" = b ]"#, r#"[ "$A" ] && dump"#] {
            assert_eq!(hook(json!({COMMAND: line})), expected(&["/bin/sh", "-c", line], "a", 60));
        }
        for array in [r#"[ "/dump" ]"#, "[\n  \"/dump\"\n]\n"] {
            assert_eq!(hook(json!({COMMAND: array})), expected(&["/dump"], "a", 60));
        }
        let all = json!({COMMAND: r#"["dump", "-x"]"#, CONTAINER: "b", TIMEOUT: "5m"});
        assert_eq!(hook(all), expected(&["dump", "-x"], "b", 300));
        for (name, value) in [
            (COMMAND, "[ ]"),
            (COMMAND, r#"[ "/dump", ]"#),
            (COMMAND, "[\"a"),
            (CONTAINER, "c"),
            (TIMEOUT, "2h"),
        ] {
            let mut annotations = json!({COMMAND: "dump"});
            annotations[name] = value.into();
            assert!(hook(annotations).is_err_and(|why| why.starts_with(name)), "{value}");
        }
    }
}
