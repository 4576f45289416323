//! The plugin's program and network configuration in a machine's CNI folders, and what the
//! installers of other plugins make of them.
//!
//! | installer | what it does with the first configuration of the folder |
//! |---|---|
//! | Istio, Linkerd | appends its plugin |
//! | Multus | writes `00-multus.conf`, which holds a copy, or the file's name as `clusterNetwork` |
//! | Cilium's chaining | writes a copy with its plugin, and renames the original |
//! | Calico, flannel, podman | ignores it, and writes its own |
//!
//! So the node writes its configuration once, and never over the changes of others. It follows the
//! first file that leads to its plugin. The remaining files are *foreign*.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{NAME, own_list};
use crate::cni::{CONFIG_EXTENSIONS, NetworkList, files};
use crate::{NetworkError, kernel};

/// The name of the network in our configuration.
pub(super) const NETWORK: &str = "orchestrator";
/// Runtimes and installers take the first file. Only that of Multus sorts before this name.
const CONFIG_FILE: &str = "00-orchestrator.conflist";
/// The longest first line of a script that every kernel reads.
const SHEBANG_BYTES: usize = 127;

/// The plugin in the CNI folders of a machine or of a runtime.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Installation {
    pub conf_dir: PathBuf,
    pub bin_dir: PathBuf,
    /// The folder with a directory for each pod, named by the pod's uid.
    pub pods_dir: PathBuf,
}

impl Installation {
    /// Installs the plugin's program and configuration, if missing. Refused if the folder serves
    /// another node.
    pub fn ensure(&self, program: &Path) -> Result<(), NetworkError> {
        let config = self.conf_dir.join(CONFIG_FILE);
        let install = || {
            let needs_config = match owner(&config) {
                Some(owner) if owner == self.pods_dir => false,
                Some(other) if other.exists() => {
                    let other = other.display();
                    let why = format!("they serve the pods of {other}; take that node down first");
                    return Err(io::Error::other(why));
                }
                Some(_) => true,
                // Cilium would rename a new file again, for ever.
                None if self.renamed().next().is_some() => self.configs().is_empty(),
                // A file with a mistake is left for its author to mend.
                None => !config.exists(),
            };

            // A chain needs no program of ours, so the configuration does not wait for that.
            let installed = self.install_program(program);
            if needs_config {
                std::fs::create_dir_all(&self.conf_dir)?;
                let text = format!("{:#}\n", own_list(&self.pods_dir));
                base::file::write_atomic(&config, text.as_bytes(), 0o644)?;
            }
            installed
        };
        let context = format!("installing {} and {}", config.display(), self.program().display());
        install().map_err(kernel(context))
    }

    /// Writes a script whose interpreter is `program`. A link would lead nowhere in the container
    /// of Multus' daemon, which looks for the plugin there before it runs it on the host.
    fn install_program(&self, program: &Path) -> io::Result<()> {
        // After an upgrade the running program has no file any more.
        if !program.exists() {
            return Ok(());
        }

        let (file, path) = (self.program(), program.as_os_str().as_bytes());
        let script = [b"#!".as_slice(), path, b"\n"].concat();
        let fits = script.len() <= SHEBANG_BYTES && !path.iter().any(u8::is_ascii_whitespace);
        let is_current = match file.read_link() {
            Ok(target) => !fits && target == program,
            Err(_) => std::fs::read(&file).is_ok_and(|text| text == script),
        };
        if is_current {
            return Ok(());
        }

        std::fs::create_dir_all(&self.bin_dir)?;
        if fits {
            return base::file::write_atomic(&file, &script, 0o755);
        }
        let _ = std::fs::remove_file(&file);
        std::os::unix::fs::symlink(program, &file)
    }

    /// Removes the program and the configuration, unless they are another node's. Renamed and derived
    /// files go too: without the plugin they would keep every pod from starting.
    pub fn remove(&self) -> Result<(), NetworkError> {
        let config = self.conf_dir.join(CONFIG_FILE);
        if owner(&config).is_none_or(|owner| owner == self.pods_dir) {
            let _ = std::fs::remove_file(self.program());
        }

        for file in leading_to(&self.pods_dir, &self.configs()).into_iter().chain(self.renamed()) {
            std::fs::remove_file(&file).map_err(kernel(file.display().to_string()))?;
        }
        Ok(())
    }

    /// The file that decides how pods are connected, if there is one.
    pub(crate) fn active_file(&self) -> Option<PathBuf> {
        let own = self.conf_dir.join(CONFIG_FILE);
        // Our own file counts even if a mistake hides the plugin in it.
        let is_ours = own.exists() && owner(&own).is_none_or(|owner| owner == self.pods_dir);
        leading_to(&self.pods_dir, &self.configs()).into_iter().chain(is_ours.then_some(own)).min()
    }

    /// Whether another file than our own leads to the plugin.
    pub(crate) fn has_derived_files(&self) -> bool {
        leading_to(&self.pods_dir, &self.configs()).iter().any(|file| !file.ends_with(CONFIG_FILE))
    }

    /// The plugins that connect a new pod. A file with a mistake is an error, since a pod must not
    /// start outside its service mesh.
    pub(crate) fn active(&self) -> Result<Option<NetworkList>, NetworkError> {
        let Some(file) = self.active_file() else { return Ok(None) };
        let text = std::fs::read(&file);
        let list = text.and_then(|text| NetworkList::parse(&text).map_err(io::Error::other));
        list.map(Some).map_err(kernel(file.display().to_string()))
    }

    /// The foreign files that were written after the plugin was installed. Older ones are left from
    /// an earlier Kubernetes, or belong to another program.
    pub(crate) fn newer_foreign_files(&self) -> Vec<PathBuf> {
        let modified = |file: &Path| file.symlink_metadata().and_then(|it| it.modified()).ok();
        let Some(installed) = modified(&self.program()) else { return Vec::new() };

        let configs = self.configs();
        let ours = leading_to(&self.pods_dir, &configs);
        let is_foreign = |file: &PathBuf| !ours.contains(file) && !file.ends_with(CONFIG_FILE);
        configs.into_keys().filter(|it| is_foreign(it) && modified(it) > Some(installed)).collect()
    }

    fn program(&self) -> PathBuf {
        self.bin_dir.join(NAME)
    }

    /// The texts of the folder's configurations.
    fn configs(&self) -> BTreeMap<PathBuf, String> {
        let read = |file: PathBuf| Some((file.clone(), std::fs::read_to_string(file).ok()?));
        files(&self.conf_dir, &CONFIG_EXTENSIONS).into_iter().filter_map(read).collect()
    }

    /// Our configuration under the names by which Cilium and Multus set it aside.
    fn renamed(&self) -> impl Iterator<Item = PathBuf> {
        let config = self.conf_dir.join(CONFIG_FILE);
        let names = ["cilium_bak", "old"].map(|suffix| config.with_added_extension(suffix));
        names.into_iter().filter(|file| owner(file).as_ref() == Some(&self.pods_dir))
    }
}

/// The folder of pods that our plugin has in a configuration list.
fn owner(file: &Path) -> Option<PathBuf> {
    let list: Value = serde_json::from_slice(&std::fs::read(file).ok()?).ok()?;
    let plugin = list["plugins"].as_array()?.iter().find(|plugin| plugin["type"] == NAME)?;
    plugin["podsDir"].as_str().map(PathBuf::from)
}

/// The files that hold the plugin of the node with `pods_dir` at any depth, or that name such a file
/// or its network as Multus' `clusterNetwork`. They are in the order of their names.
fn leading_to(pods_dir: &Path, configs: &BTreeMap<PathBuf, String>) -> Vec<PathBuf> {
    let quoted = json!(pods_dir.to_string_lossy()).to_string();
    let holds_plugin = |text: &str| {
        // Go escapes characters that we do not. A text that is no JSON is searched as it is.
        let plain = serde_json::from_str::<Value>(text).map(|value| value.to_string());
        plain.as_deref().unwrap_or(text).contains(&quoted)
    };

    // Multus has the path by which its own container sees the folder.
    let is_holder = |named: &str| {
        let name = if named == NETWORK { CONFIG_FILE } else { named };
        let is_named = |file: &Path| file.file_name() == Path::new(name).file_name();
        configs.iter().any(|(file, text)| is_named(file) && holds_plugin(text))
    };
    let delegates = |text: &str| {
        let Ok(list) = NetworkList::parse(text.as_bytes()) else { return false };
        list.plugins.iter().filter_map(|it| it.get("clusterNetwork")?.as_str()).any(is_holder)
    };

    let leading = configs.iter().filter(|(_, text)| holds_plugin(text) || delegates(text));
    leading.map(|(file, _)| file.clone()).collect()
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use super::*;

    fn node(top: &Path, name: &str) -> Installation {
        std::fs::create_dir(top.join(name)).expect("is new");
        let (conf_dir, bin_dir) = (top.join("conf"), top.join("bin"));
        Installation { conf_dir, bin_dir, pods_dir: top.join(name) }
    }

    #[test]
    fn a_folder_serves_one_node_at_a_time() {
        let dir = tempfile::tempdir().expect("a directory");
        let top = dir.path();
        let [first, second] = ["a", "b"].map(|name| node(top, name));

        // Release 0.3.0 installed a link.
        std::fs::create_dir(&first.bin_dir).expect("is new");
        std::os::unix::fs::symlink(top, first.program()).expect("is linked");
        first.ensure(top).expect("is free");
        assert!(second.ensure(top).is_err() && second.active_file().is_none());
        second.remove().expect("does nothing");

        first.ensure(&top.join("replaced (deleted)")).expect("is its own");
        let script = std::fs::read_to_string(first.program()).expect("is a file");
        assert_eq!(script, format!("#!{}\n", top.display()));
        first.remove().expect("is its own");
        second.ensure(top).expect("is free again");
    }

    #[test]
    fn the_node_follows_what_installers_make_of_its_configuration_and_no_foreign_one() {
        let dir = tempfile::tempdir().expect("a directory");
        let node = node(dir.path(), "pods&more");
        let path = |name: &str| node.conf_dir.join(name);
        let write = |name: &str, config: &Value| {
            let text = config.to_string().replace('&', "\\u0026");
            std::fs::write(path(name), text).expect("is written");
        };
        let follows = |name: &str| {
            node.ensure(dir.path()).expect("is its own");
            assert_eq!(node.active_file(), Some(path(name)));
        };
        let multus = |key: &str, value: Value| json!({"name": "m", "type": "multus", key: value});
        follows(CONFIG_FILE);

        // An earlier Kubernetes has left these.
        write("10-flannel.conflist", &json!({"name": "f", "type": "flannel"}));
        write("00-multus.conf", &multus("clusterNetwork", json!("/host/10-flannel.conflist")));
        follows(CONFIG_FILE);
        let touch = |name: &str, time: SystemTime| {
            let file = std::fs::File::open(path(name)).expect("is there");
            file.set_modified(time).expect("is ours");
        };
        touch("00-multus.conf", SystemTime::UNIX_EPOCH);
        touch("10-flannel.conflist", SystemTime::now() + Duration::from_secs(1));
        assert_eq!(node.newer_foreign_files(), [path("10-flannel.conflist")]);

        std::fs::write(path(CONFIG_FILE), "{").expect("is written");
        follows(CONFIG_FILE);
        assert!(node.active().is_err());

        let mut list = own_list(&node.pods_dir);
        list["plugins"].as_array_mut().expect("a list").push(json!({"type": "istio-cni"}));
        write(CONFIG_FILE, &list);
        follows(CONFIG_FILE);
        assert_eq!(node.active().expect("is valid").expect("is there").plugins.len(), 2);

        write("00-multus.conf", &multus("delegates", json!([list])));
        follows("00-multus.conf");
        write("00-multus.conf", &multus("clusterNetwork", json!(format!("/host/{CONFIG_FILE}"))));
        follows("00-multus.conf");
        std::fs::remove_file(path("00-multus.conf")).expect("is there");

        write("05-cilium.conflist", &list);
        follows(CONFIG_FILE);
        assert!(node.has_derived_files());
        let renamed = path(CONFIG_FILE).with_added_extension("cilium_bak");
        std::fs::rename(path(CONFIG_FILE), &renamed).expect("is there");
        follows("05-cilium.conflist");
        assert!(!path(CONFIG_FILE).exists());

        node.remove().expect("is its own");
        assert!(!renamed.exists() && !node.program().exists());
        assert_eq!(node.configs().len(), 1, "the files of others stay");
    }
}
