//! `orchestrator env`: the variables that point `etcdctl` and `kubectl` at the cluster.

use std::io::Write as _;
use std::path::Path;
use std::process::Command;

use anyhow::Context as _;

use super::arguments;
use host::absolute;
use host::record::Record;

pub use host::root::quote;

/// etcdctl needs this variable up to 3.3, as in Ubuntu 22.04, and 3.7 warns of it.
const API_VARIABLE: &str = "ETCDCTL_API";

/// Prints one `export` line per variable, quoted for a shell.
pub fn run(args: &arguments::Env) -> anyhow::Result<()> {
    let data_dir = absolute(&args.data.data_dir)?;
    let record = Record::read(&data_dir)
        .with_context(|| format!("cannot read data directory {}", data_dir.display()))?
        .with_context(|| {
            format!(
                "{} holds no cluster yet; `{}` makes one",
                data_dir.display(),
                advice::command!("up")
            )
        })?;
    anyhow::ensure!(
        !record.store.endpoints.is_empty(),
        "this machine is a node and has no credentials for the cluster; run this on a master"
    );

    let names_api = std::env::var_os(API_VARIABLE).is_some() || !defaults_to_v3("etcdctl");
    std::io::stdout().write_all(exports(&record, names_api).as_bytes())?;
    Ok(())
}

/// Only the commands of v3 include `version`, which asks no server.
fn defaults_to_v3(etcdctl: &str) -> bool {
    Command::new(etcdctl).arg("version").output().is_ok_and(|output| output.status.success())
}

fn exports(record: &Record, names_api: bool) -> String {
    let mut lines = String::new();
    let mut export = |name: &str, value: &str| {
        lines.push_str(&format!("export {name}={}\n", quote(value)));
    };
    let text = |path: &Path| path.to_string_lossy().into_owned();
    if names_api {
        export(API_VARIABLE, "3");
    }
    export("ETCDCTL_ENDPOINTS", &record.store.endpoints.join(","));
    let files = [
        ("ETCDCTL_CACERT", &record.store.cacert),
        ("ETCDCTL_CERT", &record.store.cert),
        ("ETCDCTL_KEY", &record.store.key),
    ];
    for (name, file) in files {
        if let Some(file) = file {
            export(name, &text(file));
        }
    }
    if let Some(kubeconfig) = &record.kubeconfig {
        export("KUBECONFIG", &text(&kubeconfig.path));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use host::record::{KubeconfigEntry, StoreAccess};

    #[test]
    fn an_etcdctl_that_fails_or_is_absent_may_be_old() {
        assert_eq!(["true", "false", "/absent"].map(defaults_to_v3), [true, false, false]);
    }

    #[test]
    fn exports_are_safe_for_a_shell() {
        let record = Record {
            store: StoreAccess {
                endpoints: vec!["https://127.0.0.1:2379".into()],
                cacert: Some("/a b/ca.crt".into()),
                ..StoreAccess::default()
            },
            kubeconfig: Some(KubeconfigEntry { path: "/it's".into(), context: String::new() }),
            ranges: None,
            node: None,
        };
        assert!(!exports(&record, false).contains(API_VARIABLE));
        assert_eq!(
            exports(&record, true),
            "export ETCDCTL_API=3\n\
             export ETCDCTL_ENDPOINTS=https://127.0.0.1:2379\n\
             export ETCDCTL_CACERT='/a b/ca.crt'\n\
             export KUBECONFIG='/it'\\''s'\n"
        );
    }
}
