//! The message for a program that libcontainer could not start.

use std::error::Error as _;

use libcontainer::error::LibcontainerError;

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
pub(super) fn describe(error: &LibcontainerError) -> String {
    let mut parts = vec![error.to_string()];
    let mut cause = error.source();
    while let Some(inner) = cause {
        let text = inner.to_string();
        if parts.last().is_none_or(|last| !last.contains(&text)) {
            parts.push(text);
        }
        cause = inner.source();
    }

    // This wrapper has no `source`, and prints only the first of its errors. One that has come from
    // another process is whole, since it is only text.
    let is_from_process = WRAPPERS.iter().any(|wrapper| parts[0].contains(wrapper));
    if let LibcontainerError::CreateContainerError(causes) = error
        && !is_from_process
    {
        parts.push(format!("{causes:?}"));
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
    use libcontainer::container::{Container, ContainerStatus};
    use libcontainer::process::channel::ChannelError;
    use serde_json::json;

    use super::*;
    use crate::helper::tests::report_of;
    use crate::helper::{Report, builder};

    /// Goal: the system's error reaches the message. Method: an exec into a made-up container finds
    /// the name of its socket taken by a dangling link, which libcontainer's check does not see.
    #[test]
    fn a_socket_that_cannot_be_bound_is_reported_with_the_systems_error() {
        let root = tempfile::tempdir().expect("a directory");
        let dir = root.path().join("c");
        std::fs::create_dir(&dir).expect("is made");
        let process = json!({"user": {}, "cwd": "/"});
        let spec =
            json!({"ociVersion": "1.0", "root": {"path": "."}, "linux": {}, "process": process});
        std::fs::write(dir.join("config.json"), spec.to_string()).expect("is written");
        std::fs::write(dir.join("youki_config.json"), r#"{"cgroup_path": "/none"}"#)
            .expect("is written");

        let report = report_of(|| {
            let pid = Some(std::process::id().cast_signed());
            let container = Container::new("c", ContainerStatus::Running, pid, &dir, &dir);
            container.and_then(|it| it.save()).map_err(|error| describe(&error))?;

            let number = fastrand::Rng::with_seed(fastrand::get_seed()).i32(..);
            let socket = dir.join(format!("tenant-notify-{number:x}.sock"));
            std::os::unix::fs::symlink("nowhere", socket).map_err(|error| error.to_string())?;

            let builder = builder("c").with_root_path(root.path());
            let tenant = builder.map(|it| it.as_tenant().with_container_args(vec!["true".into()]));
            tenant.and_then(|it| it.build()).map(|_| 0).map_err(|error| describe(&error))
        });

        let Report::Failed(message) = report else { panic!("the exec has started") };
        assert!(message.contains("failed to bind notify socket"), "{message}");
        assert!(message.contains("Address already in use"), "{message}");
    }

    #[test]
    fn libcontainers_errors_are_reduced_to_their_cause() {
        let describe =
            |error: ChannelError| describe(&LibcontainerError::MainProcess(error.into()));
        let died = ChannelError::ReceiveError { msg: String::new(), source: BrokenChannel };
        assert!(describe(died).contains("OOM-killed"));
        assert_eq!(describe(ChannelError::ExecError("no way".into())), "no way");
        let full = ChannelError::OtherError("ENOMEM".into());
        assert_eq!(describe(full), "ENOMEM (memory limit too low?)");
    }
}
