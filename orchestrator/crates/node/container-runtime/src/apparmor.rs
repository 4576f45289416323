//! AppArmor: the profile of each container, and the default profile of this node.
//!
//! | `appArmorProfile` | with AppArmor | without |
//! |---|---|---|
//! | unset | the default profile, if `apparmor_parser` is installed | none |
//! | `RuntimeDefault` | the default profile | the pod is rejected |
//! | `Localhost` | that profile, which must be loaded | the pod is rejected |
//! | `Unconfined` | none | none |
//!
//! A privileged container never gets the default profile. That profile is named after the cluster's
//! cgroup, loaded for the first container, and removed by `down`.

use std::collections::BTreeSet;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use k8s_openapi::api::core::v1::{Container, PodSpec};
use parking_lot::Mutex;
use serde_json::Value;

use api::Object;
use pod_spec::oci::is_privileged;

const SECURITY_FS: &str = "/sys/kernel/security/apparmor";
const NOT_ENABLED: &str = "Cannot enforce AppArmor: AppArmor is not enabled on the host";
const WITHOUT_ROOT: &str = "Cannot enforce AppArmor: this node runs without root";
/// The default profile; `NAME` stands for its name.
const TEMPLATE: &str = include_str!("apparmor.profile");
/// The feature set that the rules are written for. Without it, AppArmor 4 would also mediate, and
/// so deny, what came later. Parsers before 3.0 have neither the file nor the rule.
const ABI_FILE: &str = "/etc/apparmor.d/abi/3.0";

/// The profile that a container asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Profile {
    Unconfined,
    /// The spec names no profile, so the default applies if the node can load it.
    Unset,
    RuntimeDefault,
    Localhost(String),
}

impl Profile {
    /// The container's profile, or else the pod's.
    pub(crate) fn of(spec: &PodSpec, container: &Container) -> Self {
        let own = container
            .security_context
            .as_ref()
            .and_then(|context| context.app_armor_profile.as_ref());
        let pod =
            spec.security_context.as_ref().and_then(|context| context.app_armor_profile.as_ref());

        match own.or(pod).map(|profile| (profile.type_.as_str(), &profile.localhost_profile)) {
            Some(("Localhost", name)) => Self::Localhost(name.clone().unwrap_or_default()),
            Some(("Unconfined", _)) => Self::Unconfined,
            _ if is_privileged(container) => Self::Unconfined,
            Some(_) => Self::RuntimeDefault,
            None => Self::Unset,
        }
    }

    /// The name of the loaded profile to apply, if any. Blocks while it loads the default one.
    pub(crate) fn prepare(self, cgroup_root: &str) -> Result<Option<String>, String> {
        match self {
            Self::Unconfined => Ok(None),
            Self::Unset if !is_enabled() || parser().is_none() => Ok(None),
            _ if !is_enabled() => Err(NOT_ENABLED.to_owned()),
            Self::Localhost(name) if is_loaded(&name) => Ok(Some(name)),
            Self::Localhost(name) => Err(format!("apparmor profile not found {name}")),
            Self::Unset | Self::RuntimeDefault => {
                let name = default_name(cgroup_root);
                load_default(&name)
                    .map_err(|error| format!("load apparmor profile {name}: {error}"))?;
                Ok(Some(name))
            }
        }
    }
}

/// Rejects a pod that asks for a profile on a node without AppArmor.
pub fn admit(pod: &Object) -> Result<(), String> {
    let confined = |owner: &Value| {
        let kind = owner.pointer("/securityContext/appArmorProfile/type");
        kind.is_some_and(|kind| kind != "Unconfined")
    };
    let spec = pod.get("/spec").unwrap_or(&Value::Null);
    let lists = ["initContainers", "containers"].map(|list| spec[list].as_array());
    let wants_profile = lists.into_iter().flatten().flatten().chain([spec]).any(confined);

    if wants_profile && !is_enabled() {
        let why = if linux::user_namespace::is_unprivileged() { WITHOUT_ROOT } else { NOT_ENABLED };
        return Err(why.to_owned());
    }
    Ok(())
}

/// Removes the default profile of a node whose containers are gone.
pub fn unload_default(cgroup_root: &str) -> Result<(), String> {
    let name = default_name(cgroup_root);
    if !is_loaded(&name) {
        return Ok(());
    }
    std::fs::write(Path::new(SECURITY_FS).join(".remove"), &name)
        .map_err(|error| format!("AppArmor profile {name}: {error}"))
}

/// Whether profiles can be loaded and applied. A container sees the host's module, but not its
/// file system, and only the machine's root may load profiles.
pub(crate) fn is_enabled() -> bool {
    Path::new(SECURITY_FS).exists()
        && libcontainer::apparmor::is_enabled().unwrap_or(false)
        && !linux::user_namespace::is_unprivileged()
}

/// The path of `apparmor_parser`, if it is installed.
pub(crate) fn parser() -> Option<PathBuf> {
    let places = ["/usr/sbin", "/sbin", "/usr/bin"].into_iter();
    places.map(|place| Path::new(place).join("apparmor_parser")).find(|file| file.exists())
}

fn default_name(cgroup_root: &str) -> String {
    format!("orchestrator{}", cgroup_root.replace(|c: char| !c.is_ascii_alphanumeric(), "-"))
}

fn is_loaded(name: &str) -> bool {
    let list = std::fs::read_to_string(Path::new(SECURITY_FS).join("profiles")).unwrap_or_default();
    // Each line is `NAME (MODE)`.
    list.lines().any(|line| line.rsplit_once(" (").is_some_and(|(loaded, _)| loaded == name))
}

/// Loads the profile once in each process, to replace an earlier version's, and again whenever
/// something else has removed it.
fn load_default(name: &str) -> io::Result<()> {
    static LOADED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let mut loaded = LOADED.lock();
    if loaded.contains(name) && is_loaded(name) {
        return Ok(());
    }

    let parser = parser().ok_or_else(|| io::Error::other("apparmor_parser is not installed"))?;
    let abi = if Path::new(ABI_FILE).exists() { "abi <abi/3.0>,\n" } else { "" };
    let mut child = Command::new(parser)
        .args(["--replace", "--skip-cache"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()?;

    let text = format!("{abi}{}", TEMPLATE.replace("NAME", name));
    // A parser that exits early breaks the pipe. Its own message says more, so that comes first.
    let written = child.stdin.take().map_or(Ok(()), |mut input| input.write_all(text.as_bytes()));
    let output = child.wait_with_output()?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        return Err(io::Error::other(format!("{}: {}", output.status, stderr.trim())));
    }
    written?;

    loaded.insert(name.to_owned());
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_container_wins_over_the_pod_and_privileges_over_the_default() {
        let context = |kind: &str| match kind {
            "" => json!({}),
            kind => json!({"appArmorProfile": {"type": kind, "localhostProfile": "own"}}),
        };
        for (of_pod, of_container, privileged, expected) in [
            ("", "", false, Profile::Unset),
            ("", "", true, Profile::Unconfined),
            ("RuntimeDefault", "", false, Profile::RuntimeDefault),
            ("RuntimeDefault", "", true, Profile::Unconfined),
            ("RuntimeDefault", "Unconfined", false, Profile::Unconfined),
            ("Unconfined", "Localhost", true, Profile::Localhost("own".to_owned())),
        ] {
            let mut own = context(of_container);
            own["privileged"] = privileged.into();
            let container = json!({"name": "c", "securityContext": own});
            let spec = json!({"securityContext": context(of_pod), "containers": [container]});
            let spec: PodSpec = serde_json::from_value(spec).expect("a spec");
            assert_eq!(Profile::of(&spec, &spec.containers[0]), expected);
        }
    }
}
