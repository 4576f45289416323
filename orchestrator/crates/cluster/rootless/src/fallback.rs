//! Says why no container can run on this machine, and how to get pods. A cluster that has started
//! without a node for that reason keeps both lines for `status`.

use std::fs;
use std::path::Path;

use host::root::quote;

const FILE: &str = "no-node-reason";
const PROFILE_FILE: &str = "/etc/apparmor.d/orchestrator";

/// The error for a cluster that cannot do without its node.
pub fn refusal(cause: &anyhow::Error) -> anyhow::Error {
    anyhow::anyhow!("no container can run here: {cause:#}; {}", remedy())
}

/// Records that the cluster starts without a node, and returns the two lines that say so.
pub fn record(data_dir: &Path, cause: &anyhow::Error) -> std::io::Result<Vec<String>> {
    let lines = vec![
        format!("This cluster has no node, since no container can run here: {cause:#}."),
        format!("To get pods, {}", remedy()),
    ];
    base::file::write_atomic(&data_dir.join(FILE), lines.join("\n").as_bytes(), 0o600)?;
    Ok(lines)
}

/// The lines of [`record`], if there are any.
pub fn recorded(data_dir: &Path) -> Vec<String> {
    let text = fs::read_to_string(data_dir.join(FILE)).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

/// Takes [`record`] back, for a cluster that gets a node.
pub fn forget(data_dir: &Path) {
    let _ = fs::remove_file(data_dir.join(FILE));
}

fn remedy() -> String {
    let has_marker = ["/.dockerenv", "/run/.containerenv"].iter().any(|it| Path::new(it).exists());
    if has_marker || nix::unistd::geteuid().is_root() {
        return "start this container with --privileged".to_owned();
    }
    let program = std::env::current_exe().unwrap_or_default();
    remedy_for_user(&program, |name| {
        fs::read_to_string(linux::sysctl::path(name).ok()?).ok()?.trim().parse().ok()
    })
}

fn remedy_for_user(program: &Path, sysctl: impl Fn(&str) -> Option<u64>) -> String {
    for (name, value) in
        [("user.max_user_namespaces", 10_000), ("kernel.unprivileged_userns_clone", 1)]
    {
        if sysctl(name) == Some(0) {
            return format!("allow user namespaces: sudo sysctl {name}={value}");
        }
    }
    if sysctl("kernel.apparmor_restrict_unprivileged_userns") == Some(1) {
        return format!(
            "let AppArmor allow user namespaces to this program: echo {} | sudo tee {PROFILE_FILE} \
             && sudo apparmor_parser -r {PROFILE_FILE}",
            quote(&apparmor_profile(program))
        );
    }
    "run a cluster as root, or in a container that is started with --privileged".to_owned()
}

fn apparmor_profile(program: &Path) -> String {
    let path = program.display();
    format!("abi <abi/4.0>, profile orchestrator \"{path}\" flags=(unconfined) {{ userns, }}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remedy_names_the_restriction_and_prints_the_packaged_profile() {
        let program = Path::new("/usr/bin/orchestrator");
        let packaged = include_str!("../../../../packaging/apparmor-profile").lines();
        let rules = Vec::from_iter(packaged.filter(|line| !line.starts_with('#')).map(str::trim));
        assert!(remedy_for_user(program, |_| Some(1)).contains(&rules.join(" ")));
        assert!(remedy_for_user(program, |_| Some(0)).contains("user.max_user_namespaces="));
        assert!(remedy_for_user(program, |_| None).contains("as root"));
    }
}
