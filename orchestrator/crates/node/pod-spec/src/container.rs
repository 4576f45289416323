//! A pod's containers and their attempts: ids, exit codes and stop signals.

use k8s_openapi::api::core::v1::{Container, PodSpec};
use nix::sys::signal::Signal;

use shim::{ContainerPhase, ContainerState, State};

/// The name of the built-in runtime in a `containerID`.
pub const RUNTIME: &str = "orchestrator";

/// The ephemeral containers of a pod as ordinary ones, whose fields they have.
pub fn ephemeral(spec: &PodSpec) -> Vec<Container> {
    serde_json::from_value(serde_json::json!(spec.ephemeral_containers)).unwrap_or_default()
}

/// The id of a container's attempt.
pub fn id(name: &str, attempt: u32) -> String {
    format!("{name}-{attempt}")
}

/// The latest attempt of a container.
pub fn latest_attempt<'a>(
    state: &'a State,
    name: &str,
) -> Option<(&'a String, &'a ContainerState)> {
    state
        .containers
        .iter()
        .filter(|(_, container)| container.name == name)
        .max_by_key(|(_, container)| container.attempt)
}

/// Exit code and finish time, if the container has terminated.
pub fn exit_status(phase: &ContainerPhase) -> Option<(i32, i64)> {
    match phase {
        ContainerPhase::Starting | ContainerPhase::Running => None,
        ContainerPhase::Failed { finished_ms, .. } => Some((128, *finished_ms)),
        ContainerPhase::Exited { code, finished_ms, .. } => Some((*code, *finished_ms)),
        ContainerPhase::Lost { finished_ms } => Some((137, *finished_ms)),
    }
}

/// The `containerID` in a status: the runtime's name and 64 hexadecimal digits.
pub fn container_id(uid: &str, id: &str) -> String {
    format!("{RUNTIME}://{}", container_digest(uid, id))
}

/// The digits of a `containerID`, from the pod's uid and the id of the attempt.
pub fn container_digest(uid: &str, id: &str) -> String {
    sha256_hex(&format!("{uid}/{id}"))
}

/// The SHA-256 digest of a text, in hexadecimal.
pub fn sha256_hex(text: &str) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, text.as_bytes());
    hex::encode(digest)
}

/// The number of a signal by its name: `SIGQUIT`, `quit`, `3`, `SIGRTMIN+3`.
pub fn signal_number(name: &str) -> Option<i32> {
    const REALTIME: std::ops::RangeInclusive<i32> = 34..=64;
    let name = name.trim().to_ascii_uppercase();
    if let Ok(number) = name.parse() {
        return (1..=*REALTIME.end()).contains(&number).then_some(number);
    }

    let name = name.strip_prefix("SIG").unwrap_or(&name);
    let offset = |text: &str| if text.is_empty() { Some(0) } else { text.parse::<i32>().ok() };
    let number = if let Some(more) = name.strip_prefix("RTMIN") {
        REALTIME.start() + offset(more)?
    } else if let Some(less) = name.strip_prefix("RTMAX") {
        REALTIME.end() + offset(less)?
    } else {
        return format!("SIG{name}").parse::<Signal>().ok().map(|signal| signal as i32);
    };
    REALTIME.contains(&number).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signals_go_by_every_name_that_images_use() {
        for (name, number) in [
            ("SIGQUIT", Some(3)),
            ("quit", Some(3)),
            ("3", Some(3)),
            ("SIGRTMIN+3", Some(37)),
            ("RTMAX-1", Some(63)),
            ("SIGRTMIN", Some(34)),
            ("", None),
            ("0", None),
            ("SIGNOTHING", None),
            ("SIGRTMIN+99", None),
        ] {
            assert_eq!(signal_number(name), number, "{name}");
        }
    }
}
