//! `HOME` for a program whose spec sets none: from the container's `/etc/passwd`, or `/`, as under
//! runc.
//!
//! libcontainer would ask the C library from inside the container, which loads the name service
//! modules of the image into a process that is not confined yet. So it is always given a `HOME`.

use std::io::Read as _;

use serde_json::Value;

const FALLBACK: &str = "/";
const PASSWD_BYTES_MAX: u64 = 4 << 20;

/// Whether the `process` of a runtime spec has a `HOME` that is not empty.
pub(super) fn is_set(process: &Value) -> bool {
    let lines = process["env"].as_array().into_iter().flatten().filter_map(Value::as_str);
    lines.rev().find_map(|line| line.strip_prefix("HOME=")).is_some_and(|home| !home.is_empty())
}

/// Sets a placeholder for a missing `HOME`, so that libcontainer does not look one up.
pub(super) fn preset(process: &mut Value) {
    if !is_set(process)
        && let Some(environment) = process["env"].as_array_mut()
    {
        environment.push(format!("HOME={FALLBACK}").into());
    }
}

/// The home of this process's user, inside the container.
pub(super) fn look_up() -> String {
    let mut passwd = Vec::new();
    if let Ok(file) = std::fs::File::open("/etc/passwd") {
        let _ = file.take(PASSWD_BYTES_MAX).read_to_end(&mut passwd);
    }
    find(&String::from_utf8_lossy(&passwd), nix::unistd::getuid().as_raw()).to_owned()
}

fn find(passwd: &str, uid: u32) -> &str {
    let is_own = |line: &&str| line.split(':').nth(2).is_some_and(|id| id.parse() == Ok(uid));
    let home = passwd.lines().find(is_own).and_then(|line| line.split(':').nth(5));
    home.filter(|home| !home.is_empty() && !home.contains('\0')).unwrap_or(FALLBACK)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_without_a_home_has_the_root() {
        let passwd = "root:x:0:0::/root:/bin/sh\r\nweb:x:33:0::/srv:\nnone:x:7:0:::\n";
        assert_eq!([0, 33, 7, 1000].map(|uid| find(passwd, uid)), ["/root", "/srv", "/", "/"]);
    }
}
