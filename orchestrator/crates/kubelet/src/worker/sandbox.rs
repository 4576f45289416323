//! The lifecycle of a pod's sandbox: creation, adoption, loss of the shim, release and cleanup.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use k8s_openapi::api::core::v1::PodSpec;

use super::super::pod::limits::PodLimits;
use super::super::pod::plan::{SANDBOX, is_finished};
use super::super::pod::recovery;
use super::super::volumes::{self, persistent};
use super::super::{cgroup, host};
use super::{Worker, mark_lost, run_blocking};
use api::Object;
use controller_runtime::Severity;
use shim::{SANDBOX_FILE, STATE_FILE, Sandbox};

/// How long processes may take to die of SIGKILL.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause before a sandbox that failed is tried again.
const RETRY_MS: i64 = 5_000;
/// Pause while the node has no pod network.
const NETWORK_RETRY_MS: i64 = 1_000;
/// The pod as it was admitted, with the resources that are allocated to it.
const RECORD_FILE: &str = "pod.json";
/// The ids of the containers that ran in earlier sandboxes.
const INHERITED_FILE: &str = "inherited.json";
/// The entries of a pod's directory from which its status is built; `down` keeps them.
pub(crate) const HISTORY_FILES: [&str; 3] = [RECORD_FILE, STATE_FILE, "messages"];

/// Reads the pod recorded in a pod directory.
pub(crate) fn read_record(pod_dir: &Path) -> Option<Object> {
    let text = std::fs::read(pod_dir.join(RECORD_FILE)).ok()?;
    Object::from_value(serde_json::from_slice(&text).ok()?)
}

impl Worker {
    /// Adopts the pod from an earlier kubelet: its running shim, or the state that a dead one
    /// recorded.
    pub(super) async fn adopt(&mut self) {
        if !self.dir.exists() {
            return;
        }
        let living = match self.shim.watch().await {
            Ok(mut watch) => watch.next().await.map(|state| (watch, state)),
            Err(_) => None,
        };
        match living {
            Some((watch, state)) => {
                logging::info!(pod = %self.key, "adopted");
                self.state = state;
                host::shims::detach(&self.shared.config.cgroup_root, &self.state).await;
                self.watch = Some(watch);
                self.sandbox_ms = Some(self.created_ms());
                self.plan_state.inherited = self.read_inherited();
                self.adopt_network().await;
                self.filter_adopted_devices().await;
                self.resume_resize();
                // Drivers go on expanding and republishing. A failure shows when a container starts.
                let (shared, objects) = (&self.shared, &self.last_known);
                let claimed = Box::pin(persistent::resolve(shared, objects, &self.object)).await;
                let (claimed, shim) = (claimed.unwrap_or_default(), self.state.pid);
                persistent::report_mounted(&claimed, &self.uid, &self.dir, shim, &shared.volumes);
                // ConfigMaps and Secrets may have changed while no kubelet ran.
                self.refresh().await;
            }
            None => {
                self.state = self.shim.recorded_state().unwrap_or_default();
                if !self.state.containers.is_empty() {
                    recovery::catch_up(&mut self.state, &self.written, super::now_ms());
                }
                self.handle_shim_loss().await;
            }
        }
        if read_record(&self.dir).is_none() {
            self.restore_record().await;
        }
        self.sync_derived_state();
    }

    /// Takes the containers' history from the pod's status if the node has no record of it, as
    /// after a restore onto another machine. Otherwise a pod that may run once would run again.
    pub(super) async fn recover_history(&mut self) {
        let state = recovery::state_of(&self.written, super::now_ms());
        if state.containers.is_empty() {
            return;
        }
        self.state = state;
        self.messages = recovery::messages_of(&self.written);
        self.restore_record().await;
    }

    async fn restore_record(&self) {
        let spec = self.pod.spec.clone().unwrap_or_default();
        if let Err(error) = self.write_record(&spec).await {
            logging::warn!(pod = %self.key, error, "the pod's history cannot be recorded");
        }
    }

    fn read_inherited(&self) -> Option<BTreeSet<String>> {
        serde_json::from_slice(&std::fs::read(self.dir.join(INHERITED_FILE)).ok()?).ok()
    }

    /// Records the containers so far: for the next shim, which carries their history on, and for
    /// the planner, which runs init containers again in the new sandbox.
    async fn bequeath_containers(&mut self) -> Result<(), String> {
        let inherited: BTreeSet<String> = self.state.containers.keys().cloned().collect();
        self.write_file(INHERITED_FILE, serde_json::json!(inherited).to_string()).await?;
        self.plan_state.inherited = Some(inherited);
        let recorded = self.shim.recorded_state().unwrap_or_default();
        let is_outdated = self.state.containers.iter().any(|(id, known)| {
            recorded.containers.get(id).is_none_or(|recorded| {
                matches!(known.phase, shim::ContainerPhase::Exited { .. })
                    && recorded.phase != known.phase
            })
        });
        if is_outdated {
            self.write_file(STATE_FILE, serde_json::json!(self.state).to_string()).await?;
        }
        Ok(())
    }

    async fn adopt_network(&mut self) {
        if self.host_network() {
            return;
        }
        self.address = self.shared.network.known_address(&self.uid);
        if self.address.is_none() && self.shared.network.has_plugin() {
            // The last kubelet ended before the plugins had answered.
            self.end_shim().await;
        } else if let Err(error) = self.shared.network.check(&self.uid).await {
            self.event(Severity::Warning, "FailedPodSandBoxStatus", error.to_string());
        }
    }

    /// When the sandbox was created: the mtime of its description, which is written just before.
    fn created_ms(&self) -> i64 {
        let written = std::fs::metadata(self.dir.join(SANDBOX_FILE)).and_then(|it| it.modified());
        let since = written.ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        since.and_then(|since| i64::try_from(since.as_millis()).ok()).unwrap_or(0)
    }

    fn host_network(&self) -> bool {
        self.pod.spec.as_ref().and_then(|spec| spec.host_network) == Some(true)
    }

    /// The host name inside the pod.
    pub(super) fn hostname(&self) -> String {
        if self.host_network() {
            return self.shared.config.node_name.clone();
        }
        let spec = self.pod.spec.as_ref();
        let own =
            spec.and_then(|spec| spec.hostname_override.clone().or_else(|| spec.hostname.clone()));
        let mut name = own.filter(|name| !name.is_empty()).unwrap_or_else(|| self.key.name.clone());
        // The kernel's limit; the cut must not leave a dash or a dot at the end.
        name.truncate(63);
        name.trim_end_matches(['-', '.']).to_owned()
    }

    /// Handles the shim's death: kills its containers and marks them lost, but keeps their recorded
    /// states.
    pub(super) async fn handle_shim_loss(&mut self) {
        self.nfs = volumes::nfs::Mounter::default();
        self.watch = None;
        self.sandbox_ms = None;
        mark_lost(&mut self.state);
        let group = self.cgroup.clone();
        let outcome = run_blocking(move || {
            cgroup::kill_all(&group, KILL_TIMEOUT).and_then(|()| cgroup::remove(&group))
        })
        .await;
        if let Err(error) = outcome {
            logging::warn!(pod = %self.key, %error, "orphans of a dead shim are left");
        }
        // A finished pod gets no new sandbox whose release would free these.
        if self.plan_state.failed.is_some() || is_finished(&self.desired_pod, &self.state) {
            self.free_address_and_volumes().await;
            self.reclaim_disk().await;
        }
    }

    /// Starts the shim and connects the network.
    pub(super) async fn make_sandbox(&mut self) {
        if self.lacks_network() {
            return;
        }
        if !self.state.containers.is_empty() && !self.plan_state.waits.contains_key(SANDBOX) {
            let text = "Pod sandbox changed, it will be killed and re-created.".to_owned();
            self.event(Severity::Normal, "SandboxChanged", text);
        }
        let (began, outcome) = (Instant::now(), self.try_sandbox().await);
        self.shared.metrics.runtime_operation("run_podsandbox", began, outcome.is_ok());
        match outcome {
            Ok(()) => {
                self.plan_state.waits.remove(SANDBOX);
                self.sandbox_ms = Some(self.created_ms());
            }
            Err(message) => {
                let text = format!("Failed to create pod sandbox: {message}");
                self.event(Severity::Warning, "FailedCreatePodSandBox", text.clone());
                self.fail(SANDBOX, "CreatePodSandboxError", text, RETRY_MS);
                // Tear down the partly created sandbox.
                self.end_shim().await;
            }
        }
    }

    /// Makes the pod wait if it needs the pod network, and the node has none yet.
    fn lacks_network(&mut self) -> bool {
        let problem = self.shared.network.problem().borrow().clone();
        let Some(problem) = problem.filter(|_| !self.host_network()) else { return false };
        let text = format!("network is not ready: {problem}");
        if self.plan_state.waits.get(SANDBOX).is_none_or(|wait| wait.message != text) {
            self.event(Severity::Warning, "NetworkNotReady", text.clone());
        }
        self.fail(SANDBOX, "ContainerCreating", text, NETWORK_RETRY_MS);
        true
    }

    async fn try_sandbox(&mut self) -> Result<(), String> {
        let spec = self.pod.spec.clone().unwrap_or_default();
        let host_network = self.host_network();
        // First, so that a later kubelet finds the pod whose address it has to free.
        self.write_record(&spec).await?;
        // A plugin names the address only when it connects the pod.
        let address = if host_network || self.shared.network.has_plugin() {
            None
        } else {
            let (shared, uid) = (Arc::clone(&self.shared), self.uid.clone());
            let assigned = run_blocking(move || shared.network.address(&uid)).await;
            Some(assigned.map_err(|error| error.to_string())?)
        };
        self.bequeath_containers().await?;
        for warning in self.write_files(address).await? {
            self.event(Severity::Warning, warning.reason, warning.message);
        }
        let sysctls =
            spec.security_context.iter().flat_map(|context| context.sysctls.iter().flatten());
        let sandbox = Sandbox {
            hostname: self.hostname(),
            host_network,
            host_ipc: spec.host_ipc == Some(true),
            share_pids: spec.share_process_namespace == Some(true),
            // The shim knows the node's own settings by their dotted names.
            sysctls: sysctls.map(|one| (one.name.replace('/', "."), one.value.clone())).collect(),
            tmpfs: volumes::tmpfs(&spec, &self.dir, self.shared.host.memory),
        };
        let program = &self.shared.config.program;
        self.shim.spawn(program, &sandbox).await.map_err(|error| error.to_string())?;
        let mut watch = self.shim.watch().await.map_err(|error| error.to_string())?;
        self.state = watch.next().await.ok_or("the shim ended at once")?;
        host::shims::detach(&self.shared.config.cgroup_root, &self.state).await;
        self.watch = Some(watch);
        if !host_network {
            let path = format!("/proc/{}/ns/net", self.state.pid);
            let netns = std::fs::File::open(&path).map_err(|error| format!("{path}: {error}"))?;
            let connected = self.shared.network.connect(&self.object, netns.into()).await;
            self.address = Some(connected.map_err(|error| error.to_string())?);
            if self.address != address {
                self.write_files(self.address).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn write_record(&self, spec: &PodSpec) -> Result<(), String> {
        let mut record = Object::clone(&self.object);
        record.set("/spec", serde_json::json!(spec));
        record.set("/status/hostIP", self.shared.config.node_ip.to_string());
        self.write_file(RECORD_FILE, record.as_value().to_string()).await
    }

    /// Replaces a file in the pod's directory. Only the record is synced: after a power cut the others
    /// are rebuilt from the pod's status.
    async fn write_file(&self, name: &'static str, text: String) -> Result<(), String> {
        let dir = self.dir.clone();
        let written = run_blocking(move || {
            base::file::create_dir_synced(&dir, 0o755)?;
            if name == RECORD_FILE {
                return base::file::write_atomic(&dir.join(name), text.as_bytes(), 0o644);
            }
            let fresh = dir.join(name).with_added_extension("new");
            std::fs::write(&fresh, text)?;
            std::fs::rename(fresh, dir.join(name))
        });
        written.await.map_err(|error| format!("{}: {error}", self.dir.display()))
    }

    /// Writes the pod's `/etc` files and creates its cgroup.
    async fn write_files(
        &self,
        address: Option<std::net::Ipv4Addr>,
    ) -> Result<Vec<volumes::Warning>, String> {
        let (dir, pod, group) = (self.dir.clone(), self.pod.clone(), self.cgroup.clone());
        let (hostname, dns) = (self.hostname(), self.shared.config.dns.clone());
        let limits = PodLimits::of(&self.pod.spec.clone().unwrap_or_default());
        let address = address
            .map_or_else(|| self.shared.config.node_ip.to_string(), |address| address.to_string());
        let resolv_conf = self.shared.network.resolv_conf();
        let shared = Arc::clone(&self.shared);
        run_blocking(move || {
            let made =
                shared.metrics.cgroup_operation("create", || cgroup::create(&group, &limits));
            made.map_err(|error| format!("cgroup {group}: {error}"))?;
            volumes::write_etc(&pod, &dir, &hostname, &address, &dns, resolv_conf)
                .map_err(|error| error.to_string())
        })
        .await
    }

    /// Releases the shim, network and CSI volumes of a finished pod; its logs and records stay.
    pub(super) async fn release_sandbox(&mut self) {
        self.end_shim().await;
        self.free_address_and_volumes().await;
    }

    async fn free_address_and_volumes(&mut self) {
        self.shared.csi.release(|uid| uid == self.uid);
        self.shared.volumes.release(&self.uid);
        self.address = None;
        if !self.host_network()
            && let Err(error) = self.shared.network.detach(&self.uid).await
        {
            logging::warn!(pod = %self.key, %error, "the pod's network is left");
        }
    }

    /// Stops the shim of a pod that stops with its node. The pod keeps its address for the next
    /// start.
    pub(super) async fn suspend_sandbox(&mut self) {
        self.end_shim().await;
        if !self.host_network()
            && let Err(error) = self.shared.network.disconnect(&self.uid).await
        {
            logging::warn!(pod = %self.key, %error, "the pod's network is left");
        }
    }

    /// Kills a container. On cgroup v1 the shim's signal may not be enough: another process of the
    /// container can freeze it again, and the shim of an earlier release does not thaw it at all.
    pub(super) async fn kill(&mut self, id: &str) {
        self.signal(id, super::SIGKILL).await;
        if cgroup::is_v2() {
            return;
        }
        let group = format!("{}/{id}", self.cgroup);
        let killed = run_blocking(move || cgroup::kill_all(&group, Duration::from_secs(1))).await;
        if let Err(error) = killed {
            logging::debug!(pod = %self.key, %error, "a container is slow to die");
        }
    }

    /// Ends the shim, by force if it will not.
    async fn end_shim(&mut self) {
        self.nfs = volumes::nfs::Mounter::default();
        self.watch = None;
        let (began, stopped) = (Instant::now(), self.shim.shutdown().await.is_ok());
        if self.sandbox_ms.take().is_some() {
            self.shared.metrics.runtime_operation("stop_podsandbox", began, stopped);
        }
        if !stopped && self.state.pid > 1 {
            kill_shim(self.state.pid, &self.dir);
        }
        self.remove_cgroup().await;
    }

    /// Kills any remaining processes and removes the pod's cgroup, after its shim has ended.
    async fn remove_cgroup(&mut self) {
        mark_lost(&mut self.state);
        let (group, shared) = (self.cgroup.clone(), Arc::clone(&self.shared));
        let outcome = run_blocking(move || {
            cgroup::kill_all(&group, KILL_TIMEOUT)
                .and_then(|()| {
                    shared.metrics.cgroup_operation("destroy", || cgroup::remove(&group))
                })
                .and_then(|()| cgroup::update_qos_weight(&group))
        })
        .await;
        if let Err(error) = outcome {
            logging::warn!(pod = %self.key, %error, "the pod's cgroup is left");
        }
    }

    /// Removes the pod's directory, its logs and their links; the archive keeps the lines.
    pub(super) async fn remove_files(&self) -> Result<(), String> {
        self.state.containers.iter().for_each(|(id, one)| self.log_link(id, one).remove());
        self.release_logs().await;
        let dir = self.dir.clone();
        let logs = self.shared.log_dir(&self.key, &self.uid);
        run_blocking(move || super::disk::remove_all(&[dir, logs])).await
    }
}

/// Kills a shim by pid, if that pid still belongs to this pod's shim.
pub(crate) fn kill_shim(pid: i32, pod_dir: &Path) {
    let command = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let ours =
        command.split(|byte| *byte == 0).any(|word| word == pod_dir.as_os_str().as_encoded_bytes());
    if ours {
        let _ = nix::sys::signal::kill(
            nix::unistd::Pid::from_raw(pid),
            nix::sys::signal::Signal::SIGKILL,
        );
    }
}
