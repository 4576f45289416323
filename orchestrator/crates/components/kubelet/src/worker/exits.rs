//! Keeping containers that have exited out of the published status.
//!
//! The worker's state lags behind the kernel's: a process tears down its namespaces before its
//! parent gets SIGCHLD, and the shim cleans up before it reports. So `/proc` is checked before a
//! container is published as running.

use std::path::Path;

use shim::{ContainerPhase, ContainerState};

/// The kernel's flag of a thread that has begun to exit.
const PF_EXITING: u32 = 0x4;

/// Whether the shim's state says "running" of a container whose process has exited or is exiting.
pub(super) fn has_unreported_exit(container: &ContainerState) -> bool {
    container.phase == ContainerPhase::Running && container.pid > 0 && has_exited(container.pid)
}

fn has_exited(pid: i32) -> bool {
    let thread_exited = |directory: &Path| match std::fs::read(directory.join("stat")) {
        Ok(stat) => is_exiting(&String::from_utf8_lossy(&stat)),
        Err(_) => matches!(directory.try_exists(), Ok(false)),
    };
    let process = Path::new("/proc").join(pid.to_string());
    if !thread_exited(&process) {
        return false;
    }

    // A program may end its main thread and run on in others.
    match std::fs::read_dir(process.join("task")) {
        Ok(threads) => threads.flatten().all(|thread| thread_exited(&thread.path())),
        Err(_) => matches!(process.try_exists(), Ok(false)),
    }
}

/// Reads the flags, the ninth field of proc_pid_stat(5). The second, the name, may hold any character.
fn is_exiting(stat: &str) -> bool {
    let flags = stat.rsplit_once(')').and_then(|(_, rest)| rest.split_whitespace().nth(6));
    flags.and_then(|flags| flags.parse::<u32>().ok()).is_some_and(|flags| flags & PF_EXITING != 0)
}

#[cfg(test)]
mod tests {
    use nix::sys::wait::{Id, WaitPidFlag, waitid};
    use nix::unistd::Pid;

    use super::*;

    #[test]
    fn a_process_has_exited_before_and_after_it_is_reaped() {
        let mut child = std::process::Command::new("sleep").arg("600").spawn().expect("starts");
        let pid = child.id().cast_signed();
        let running = has_exited(pid);
        child.kill().expect("it runs");
        let unreaped = WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT;
        waitid(Id::Pid(Pid::from_raw(pid)), unreaped).expect("it is our child");
        let zombie = has_exited(pid);
        child.wait().expect("it is our child");
        assert_eq!([running, zombie, has_exited(pid)], [false, true, true]);
    }

    #[test]
    fn a_name_cannot_pass_for_the_flags() {
        assert!(!is_exiting("7 (a) 4 4 4 4 4 4 4) S 1 7 7 0 -1 4194560 4"));
        assert!(is_exiting("7 (a b) R 1 7 7 0 -1 4194564 0"));
    }
}
