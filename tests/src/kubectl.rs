//! The real `kubectl`, pointed at one cluster from its [`World`].

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Arc;

use serde_json::Value;

use crate::process::eventually;
use crate::tools;
use crate::world::{World, run};

/// A client of a cluster. Arguments are split at blanks.
#[derive(Clone)]
pub struct Kubectl {
    world: Arc<World>,
    /// Holds `kubeconfig` and kubectl's cache.
    home: PathBuf,
    /// Replaces the server of the kubeconfig.
    server: Option<String>,
}

impl Kubectl {
    /// Uses the file `kubeconfig` in `home`.
    pub fn new(world: Arc<World>, home: &Path) -> Self {
        Self { world, home: home.to_owned(), server: None }
    }

    /// The same client, at the API server with this URL.
    pub fn at(&self, server: &str) -> Self {
        Self { server: Some(server.to_owned()), ..self.clone() }
    }

    /// Its kubeconfig.
    pub fn kubeconfig(&self) -> PathBuf {
        self.home.join("kubeconfig")
    }

    /// A kubectl command.
    pub fn kubectl_command(&self, args: &str) -> Command {
        let mut command = self.world.command(tools::required("kubectl"));
        command.env("KUBECONFIG", self.kubeconfig()).env("HOME", &self.home);
        command.args(self.server.iter().map(|server| format!("--server={server}")));
        command.args(args.split_whitespace());
        command
    }

    /// Runs kubectl and returns what it printed.
    ///
    /// # Panics
    /// When it fails.
    pub fn kubectl(&self, args: &str) -> String {
        run(&mut self.kubectl_command(args))
    }

    /// Runs kubectl whatever comes of it.
    pub fn try_kubectl(&self, args: &str) -> Output {
        self.kubectl_command(args).output().expect("kubectl starts")
    }

    /// Applies objects in YAML or JSON.
    pub fn apply(&self, manifest: &str) {
        let file = tempfile::NamedTempFile::new_in(&self.home).expect("the folder is ours");
        std::fs::write(&file, manifest).expect("the folder is ours");
        run(self.kubectl_command("apply -f").arg(file.path()));
    }

    /// An object or a list, as JSON.
    pub fn json(&self, args: &str) -> Value {
        let text = self.kubectl(&format!("get {args} -o json"));
        serde_json::from_str(&text).expect("kubectl prints JSON")
    }

    /// The items of a list.
    pub fn items(&self, args: &str) -> Vec<Value> {
        self.json(args)["items"].as_array().cloned().unwrap_or_default()
    }

    /// Waits until `kubectl get ARGS -o json` succeeds and satisfies a condition.
    pub fn eventually_json(&self, args: &str, what: &str, ok: impl Fn(&Value) -> bool) -> Value {
        eventually(what, || {
            let output = self.try_kubectl(&format!("get {args} -o json --request-timeout=5s"));
            let json = serde_json::from_slice(&output.stdout).ok();
            json.filter(|json| output.status.success() && ok(json))
        })
    }

    /// [`Self::eventually_json`] for the items of a list.
    pub fn eventually_items(
        &self,
        args: &str,
        what: &str,
        ok: impl Fn(&[Value]) -> bool,
    ) -> Vec<Value> {
        let items = |list: &Value| list["items"].as_array().cloned().unwrap_or_default();
        items(&self.eventually_json(args, what, |list| ok(&items(list))))
    }
}
