//! The bridge as a CNI plugin: the first of a chain, or the one that a CRI runtime calls.
//!
//! The plugin decides nothing: before the kubelet asks for a sandbox, it leaves the pod's address in
//! the pod's directory, and it frees link and address itself. The `installation` puts the plugin
//! where runtimes and the installers of other plugins look for it.

mod installation;

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Write as _};
use std::path::Path;
use std::process::ExitCode;

use serde_json::{Value, json};

pub use self::installation::Installation;
use crate::cni::INTERFACE;
use crate::{Network, NetworkError, Port, kernel, link};
use object_model::{HasFamily, Ips};

/// The plugin's type, and the name of its file.
pub const NAME: &str = "orchestrator-cni";
const PORT_FILE: &str = "network.json";
/// The version of our own configuration. Multus may set another one.
const VERSION: &str = "1.0.0";
const VERSIONS: [&str; 5] = ["0.3.0", "0.3.1", "0.4.0", VERSION, "1.1.0"];
/// The first of the error codes that the specification leaves to plugins.
const ERROR_CODE: u32 = 100;

/// The network configuration that has only this plugin. `pods_dir` tells whose it is.
pub(crate) fn own_list(pods_dir: &Path) -> Value {
    json!({
        "cniVersion": VERSION, "name": installation::NETWORK, "disableCheck": true,
        "plugins": [{"type": NAME, "podsDir": pods_dir.to_string_lossy()}],
    })
}

/// Lets the plugin connect a pod, and returns the addresses that it will give.
pub fn prepare(network: &Network, uid: &str, pod_dir: &Path) -> Result<Ips, NetworkError> {
    let port = network.port(uid)?;
    let file = pod_dir.join(PORT_FILE);
    std::fs::write(&file, json!(port).to_string()).map_err(kernel(file.display().to_string()))?;
    Ok(port.address)
}

/// Whether this process was started as the plugin: by a link, or as the interpreter of its file.
pub fn is_called(words: &[OsString]) -> bool {
    words.iter().take(2).any(|word| Path::new(word).ends_with(NAME))
}

/// The plugin's process.
pub fn main() -> ExitCode {
    let request = serde_json::from_reader(io::stdin()).unwrap_or(Value::Null);
    let answer = match variable("CNI_COMMAND").as_str() {
        "ADD" => add_by_variables(&request),
        "DEL" | "CHECK" | "STATUS" | "GC" => return ExitCode::SUCCESS,
        "VERSION" => Ok(json!({"cniVersion": VERSION, "supportedVersions": VERSIONS})),
        other => Err(io::Error::other(format!("CNI_COMMAND {other:?} is not supported"))),
    };

    let code = if answer.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    let answer = answer.unwrap_or_else(
        |error| json!({"cniVersion": VERSION, "code": ERROR_CODE, "msg": error.to_string()}),
    );
    writeln!(io::stdout(), "{answer}").map_or(ExitCode::FAILURE, |()| code)
}

fn add_by_variables(request: &Value) -> io::Result<Value> {
    let [arguments, netns, interface] = ["CNI_ARGS", "CNI_NETNS", "CNI_IFNAME"].map(variable);
    let uid = arguments.split(';').find_map(|pair| pair.strip_prefix("K8S_POD_UID="));
    let (Some(uid), INTERFACE) = (uid, interface.as_str()) else {
        return Err(io::Error::other("it needs K8S_POD_UID and the interface eth0"));
    };

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(add(request, uid, Path::new(&netns)))
}

/// ADD: connects the namespace at `netns`, and returns the result for the next plugin.
pub(crate) async fn add(request: &Value, uid: &str, netns: &Path) -> io::Result<Value> {
    let version = request["cniVersion"].as_str().unwrap_or_default();
    if !VERSIONS.contains(&version) {
        return Err(io::Error::other(format!("cniVersion {version:?} is not among {VERSIONS:?}")));
    }

    let pods = request["podsDir"].as_str().ok_or_else(|| io::Error::other("it needs podsDir"))?;
    let text = std::fs::read(Path::new(pods).join(uid).join(PORT_FILE)).map_err(|error| {
        io::Error::other(format!("pod {uid} has no address in {pods}: {error}"))
    })?;
    let port: Port = serde_json::from_slice(&text)?;

    port.connect(uid, File::open(netns)?.into()).await.map_err(io::Error::other)?;
    Ok(result(&port, uid, netns, version))
}

/// The result names the node's end of the pair too, since `bandwidth` sets its limits there.
fn result(port: &Port, uid: &str, netns: &Path, version: &str) -> Value {
    let mac = link::hardware_address(port.address.primary());
    let mac: Vec<_> = mac.iter().map(|byte| format!("{byte:02x}")).collect();
    let interfaces = json!([
        {"name": link::host_link(uid)},
        {"name": INTERFACE, "mac": mac.join(":"), "sandbox": netns.to_string_lossy()},
    ]);

    let mut ips = Vec::new();
    for (address, range) in port.address.iter().zip(port.range.iter()) {
        let mut ip = json!({
            "interface": 1,
            "address": format!("{address}/{}", range.prefix_length()),
            "gateway": port.gateway.get(range.family()),
        });
        // Version 1.0.0 dropped this field.
        if version.starts_with("0.") {
            ip["version"] = if address.is_ipv4() { "4" } else { "6" }.into();
        }
        ips.push(ip);
    }

    let route = |gateway: std::net::IpAddr| {
        let everywhere = format!("{}/0", gateway.family().unspecified());
        json!({"dst": everywhere, "gw": gateway})
    };
    let routes: Vec<_> = port.gateway.iter().map(route).collect();
    json!({"cniVersion": version, "interfaces": interfaces, "ips": ips, "routes": routes})
}

fn variable(name: &str) -> String {
    std::env::var(name).unwrap_or_default()
}
