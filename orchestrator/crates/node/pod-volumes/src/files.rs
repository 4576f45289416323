//! The files that every container gets: `hosts`, `hostname`, `resolv.conf`, and its termination
//! message file.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use api::Ips;
use base::resolv_conf::ResolvConf;
use k8s_openapi::api::core::v1::Pod;

use crate::dns::{self, Dns, Warning};
use crate::{VolumeError, disk, hosts};

/// The path of a container's termination message file on the node.
pub fn message_file(pod_dir: &Path, id: &str) -> PathBuf {
    pod_dir.join("messages").join(id)
}

/// Creates a container's termination message file, world-writable.
pub fn make_message_file(pod_dir: &Path, id: &str) -> Result<(), VolumeError> {
    let file = message_file(pod_dir, id);
    let write = || {
        std::fs::create_dir_all(pod_dir.join("messages"))?;
        std::fs::write(&file, "")?;
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o666))
    };
    write().map_err(disk(&file))
}

/// Writes the files that all containers of the pod share; returns the DNS warnings.
pub fn write_etc(
    pod: &Pod,
    pod_dir: &Path,
    hostname: &str,
    addresses: Ips,
    dns: &Dns,
    of_node: ResolvConf,
) -> Result<Vec<Warning>, VolumeError> {
    let Some(spec) = &pod.spec else { return Ok(Vec::new()) };
    let etc = pod_dir.join("etc");
    std::fs::create_dir_all(&etc).map_err(disk(&etc))?;

    let meta = &pod.metadata;
    let namespace = meta.namespace.as_deref().unwrap_or("default");
    let text = |field: &Option<String>| field.clone().unwrap_or_default();
    let name = format!("{}_{namespace}({})", text(&meta.name), text(&meta.uid));
    let (resolver, warnings) = dns::resolver(spec, namespace, &name, dns, of_node);
    let hosts = if spec.host_network == Some(true) {
        let path = Path::new("/etc/hosts");
        hosts::of_node(spec, &read_hosts(path).map_err(disk(path))?)
    } else {
        hosts::own(spec, namespace, &text(&meta.name), addresses, &dns.domain)
    };

    let files =
        [("hostname", format!("{hostname}\n")), ("hosts", hosts), ("resolv.conf", resolver.text())];
    for (name, text) in files {
        let path = etc.join(name);
        std::fs::write(&path, text).map_err(disk(&path))?;
        // Readable for every user of the container, whatever this process's umask is.
        std::fs::set_permissions(&path, PermissionsExt::from_mode(0o644)).map_err(disk(&path))?;
    }
    Ok(warnings)
}

/// The text of a hosts file, whose comments may have any encoding; empty if it is missing.
fn read_hosts(path: &Path) -> std::io::Result<String> {
    match std::fs::read(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(String::new()),
        text => Ok(String::from_utf8_lossy(&text?).into_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comment_in_another_encoding_hides_no_host() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("hosts");
        assert_eq!(read_hosts(&path).expect("is missing"), "");
        std::fs::write(&path, b"# caf\xe9\n192.0.2.1 nas\n").expect("is written");
        assert!(read_hosts(&path).expect("is read").ends_with("192.0.2.1 nas\n"));
    }
}
