//! The message for a program that libcontainer could not start.

/// What stands before the error of one of libcontainer's processes.
const WRAPPERS: [&str; 2] = ["exec process failed with error ", "intermediate process error "];
/// Parts of the errors that a tiny memory limit gives.
const OUT_OF_MEMORY: [&str; 5] = [
    "unable to set memory limit",
    "ENOMEM",
    "(os error 12)",
    "memory.limit_in_bytes",
    "memory.max",
];

/// An error and its causes in one line; parts that repeat their cause are left out.
pub(super) fn describe(error: &dyn std::error::Error) -> String {
    let mut parts = vec![error.to_string()];
    let mut cause = error.source();
    while let Some(inner) = cause {
        let text = inner.to_string();
        if parts.last().is_none_or(|last| !last.contains(&text)) {
            parts.push(text);
        }
        cause = inner.source();
    }
    explain(&parts.join(": "))
}

/// Errors cross libcontainer's processes as text, so their types are lost.
fn explain(text: &str) -> String {
    if let Some(program) = text.rfind("exec: \"") {
        return text[program..].to_owned();
    }
    // libcontainer has removed the cgroup by now, and with it the count of OOM kills.
    if text.contains("BrokenChannel") {
        return "container init died, probably OOM-killed (memory limit too low?)".to_owned();
    }
    let inner = WRAPPERS.iter().find_map(|wrapper| text.split_once(*wrapper));
    let inner = inner.map_or(text, |(_, inner)| inner);
    if OUT_OF_MEMORY.iter().any(|part| inner.contains(*part)) {
        return format!("{inner} (memory limit too low?)");
    }
    inner.to_owned()
}

#[cfg(test)]
mod tests {
    use libcontainer::channel::ChannelError::BrokenChannel;
    use libcontainer::process::channel::ChannelError;

    use super::*;

    #[test]
    fn libcontainers_errors_are_reduced_to_their_cause() {
        let died = ChannelError::ReceiveError { msg: String::new(), source: BrokenChannel };
        assert!(describe(&died).contains("OOM-killed"));
        assert_eq!(describe(&ChannelError::ExecError("no way".into())), "no way");
        let full = ChannelError::OtherError("ENOMEM".into());
        assert_eq!(describe(&full), "ENOMEM (memory limit too low?)");
    }
}
