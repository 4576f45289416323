//! The bridge as a CNI plugin, for a runtime that makes the pods' network namespaces itself.
//!
//! The plugin is this program under another name. It decides nothing: before the kubelet asks for a
//! sandbox, it leaves the pod's address in the pod's directory, and it frees link and address itself.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{Network, NetworkError, Port, kernel};
use object_model::{HasFamily, Ips};

/// The plugin's type, and the name of its file.
pub const NAME: &str = "orchestrator-cni";
/// The network configuration. Its name sorts first, since a runtime takes its folder's first file.
const CONFIG_FILE: &str = "00-orchestrator.conflist";
const PORT_FILE: &str = "network.json";
const VERSION: &str = "1.0.0";
/// The first of the error codes that the specification leaves to plugins.
const ERROR_CODE: u32 = 100;

/// The plugin in the folders of one runtime.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Installation {
    pub conf_dir: PathBuf,
    pub bin_dir: PathBuf,
    /// The folder with a directory for each pod, named by the pod's uid.
    pub pods_dir: PathBuf,
}

impl Installation {
    /// Installs the plugin's link and configuration, if missing. Refused if the runtime serves
    /// another node.
    pub fn ensure(&self, program: &Path) -> Result<(), NetworkError> {
        let config = self.conf_dir.join(CONFIG_FILE);
        let link = self.bin_dir.join(NAME);
        let installed = self.installed_pods_dir();

        let install = || {
            if let Some(other) =
                installed.as_ref().filter(|dir| **dir != self.pods_dir && dir.exists())
            {
                let other = other.display();
                let why = format!("the runtime has the pods of {other}; take that node down first");
                return Err(io::Error::other(why));
            }

            // After an upgrade the running program has no file any more.
            if program.exists() && link.read_link().ok().as_deref() != Some(program) {
                std::fs::create_dir_all(&self.bin_dir)?;
                let _ = std::fs::remove_file(&link);
                std::os::unix::fs::symlink(program, &link)?;
            }

            if installed.as_ref() == Some(&self.pods_dir) {
                return Ok(());
            }
            let list = json!({
                "cniVersion": VERSION, "name": "orchestrator", "disableCheck": true,
                "plugins": [{"type": NAME, "podsDir": self.pods_dir.to_string_lossy()}],
            });
            std::fs::create_dir_all(&self.conf_dir)?;
            base::file::write_atomic(&config, format!("{list:#}\n").as_bytes(), 0o644)
        };
        install().map_err(kernel(format!("installing {} and {}", config.display(), link.display())))
    }

    /// Removes both files, unless they are another node's.
    pub fn remove(&self) -> Result<(), NetworkError> {
        if self.installed_pods_dir().as_ref() != Some(&self.pods_dir) {
            return Ok(());
        }

        let _ = std::fs::remove_file(self.bin_dir.join(NAME));
        let config = self.conf_dir.join(CONFIG_FILE);
        std::fs::remove_file(&config).map_err(kernel(config.display().to_string()))
    }

    /// The folder of pods that the installed configuration names.
    fn installed_pods_dir(&self) -> Option<PathBuf> {
        let text = std::fs::read(self.conf_dir.join(CONFIG_FILE)).ok()?;
        let list: Value = serde_json::from_slice(&text).ok()?;
        list["plugins"][0]["podsDir"].as_str().map(PathBuf::from)
    }
}

/// Lets the plugin connect a pod, and returns the addresses that it will give.
pub fn prepare(network: &Network, uid: &str, pod_dir: &Path) -> Result<Ips, NetworkError> {
    let port = network.port(uid)?;
    let file = pod_dir.join(PORT_FILE);
    std::fs::write(&file, json!(port).to_string()).map_err(kernel(file.display().to_string()))?;
    Ok(port.address)
}

/// The plugin's process.
pub fn main() -> ExitCode {
    let config = io::read_to_string(io::stdin()).unwrap_or_default();
    let answer = match variable("CNI_COMMAND").as_str() {
        "ADD" => add(&config),
        "DEL" => return ExitCode::SUCCESS,
        "VERSION" => Ok(json!({"supportedVersions": [VERSION]})),
        other => Err(io::Error::other(format!("CNI_COMMAND {other:?} is not supported"))),
    };

    let code = if answer.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    let mut answer =
        answer.unwrap_or_else(|error| json!({"code": ERROR_CODE, "msg": error.to_string()}));
    answer["cniVersion"] = VERSION.into();
    writeln!(io::stdout(), "{answer}").map_or(ExitCode::FAILURE, |()| code)
}

fn add(config: &str) -> io::Result<Value> {
    let config: Value = serde_json::from_str(config)?;
    let [arguments, netns, interface] = ["CNI_ARGS", "CNI_NETNS", "CNI_IFNAME"].map(variable);
    let uid = arguments.split(';').find_map(|pair| pair.strip_prefix("K8S_POD_UID="));
    let (Some(uid), Some(pods), "eth0") = (uid, config["podsDir"].as_str(), interface.as_str())
    else {
        return Err(io::Error::other("it needs K8S_POD_UID, podsDir and the interface eth0"));
    };

    let text = std::fs::read(Path::new(pods).join(uid).join(PORT_FILE)).map_err(|error| {
        io::Error::other(format!("pod {uid} has no address in {pods}: {error}"))
    })?;
    let port: Port = serde_json::from_slice(&text)?;

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(port.connect(uid, File::open(&netns)?.into())).map_err(io::Error::other)?;

    let ips = port.address.iter().zip(port.range.iter()).map(|(address, range)| {
        let address = format!("{address}/{}", range.prefix_length());
        json!({"interface": 0, "address": address, "gateway": port.gateway.get(range.family())})
    });
    let routes = port.gateway.iter().map(
        |gateway| json!({"dst": format!("{}/0", gateway.family().unspecified()), "gw": gateway}),
    );
    Ok(json!({
        "interfaces": [{"name": interface, "sandbox": netns}],
        "ips": Vec::from_iter(ips),
        "routes": Vec::from_iter(routes),
    }))
}

fn variable(name: &str) -> String {
    std::env::var(name).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_runtime_serves_one_node_at_a_time() {
        let dir = tempfile::tempdir().expect("a directory");
        let top = dir.path();
        let [first, second] = ["a", "b"].map(|name| {
            std::fs::create_dir(top.join(name)).expect("is new");
            Installation {
                conf_dir: top.join("conf"),
                bin_dir: top.join("bin"),
                pods_dir: top.join(name),
            }
        });
        first.ensure(top).expect("is free");
        assert!(second.ensure(top).is_err());
        second.remove().expect("does nothing");
        first.ensure(&top.join("replaced (deleted)")).expect("is its own");
        assert_eq!(top.join("bin").join(NAME).read_link().expect("a link"), top);
        first.remove().expect("is its own");
        second.ensure(top).expect("is free again");
    }
}
