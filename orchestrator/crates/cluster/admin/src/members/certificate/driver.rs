//! The order of a rotation's steps, and what the operator sees of them.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use apiserver::ExtensionTrust;
use host::data_dir::PKI;
use host::progress::Progress;
use join::rotation::{Rotation, former_ca_warning};
use pki::rotation::{Phase, Scope, has_former_ca};

use super::Flags;
use super::steps::{Cluster, Step, Superseded};
use crate::datastore::secrets_encrypt::key_file;

const POLL: Duration = Duration::from_millis(250);
/// A wait is explained after this time.
const PATIENCE: Duration = Duration::from_secs(5);
/// The least time that one attempt at a step gets.
const ATTEMPT_TIMEOUT_MIN: Duration = Duration::from_secs(10);
/// The longest wait for extension API servers: some read their CAs only when they start.
const EXTENSION_WAIT_MAX: Duration = Duration::from_secs(10);
/// The time for an extension API server to read the new CAs, if it is out of reach or names no CA
/// in its handshake. Its trust then shows only in the next phase, when the new CA signs.
const EXTENSION_GRACE: Duration = Duration::from_secs(2);
/// The default grace period if pods get new tokens. client-go rereads its token within a minute.
const GRACE_FOR_PODS: Duration = Duration::from_secs(60);
/// The default grace period otherwise. Clients do not report when they reread their credentials.
const GRACE: Duration = Duration::from_secs(5);
/// The least wait for old connections to close, since their running requests may finish first.
const DRAIN_TIMEOUT_MIN: Duration = Duration::from_secs(10);
/// How many machines a message names.
const NAMED_MAX: usize = 20;

pub(super) async fn run(scope: Scope, flags: &Flags) -> anyhow::Result<()> {
    let cluster = Cluster::connect(flags).await.context("`up` must run on this master")?;
    let obstacles = Box::pin(cluster.obstacles(scope)).await?;
    ensure!(obstacles.is_empty(), "nothing was changed, because of\n  {}", listed(obstacles));

    let mut progress = Progress::new();
    let Some(rotation) = Box::pin(cluster.begin(scope, &progress)).await? else {
        progress.print("There is no former CA to retire.");
        return Ok(());
    };

    let renews_pods = scope.includes(Scope::TokenKey) && cluster.has_pods().await?;
    let grace = flags.grace_period.unwrap_or(if renews_pods { GRACE_FOR_PODS } else { GRACE });
    let mut driver = Driver { flags, rotation, grace };
    if let Err(error) = driver.finish(&mut progress).await {
        let is_untouched = driver.rotation.phase == Phase::Share && !driver.rotation.is_repeat;
        if is_untouched && driver.attempt(Step::End).await.is_ok() {
            bail!("nothing was changed: {error:#}");
        }
        bail!("{error:#}\nThe cluster works, but {}.", driver.rotation.unfinished());
    }

    progress.print(summary(scope));
    if scope == Scope::Ca {
        let save = advice::command!("snapshot save");
        progress.print(&format!("Earlier snapshots hold the old keys: run `{save}`."));
    }
    let data_dir = flags.target.data_dir()?;
    if scope == Scope::Ca && key_file(&data_dir).path().exists() {
        progress.print(&format!(
            "`{}` replaces the key of Secrets at rest too.",
            advice::command!("secrets-encrypt rotate-keys")
        ));
    }
    if has_former_ca(&data_dir.join(PKI)) {
        progress.warn(&former_ca_warning());
    }
    if scope != Scope::Admin {
        match Box::pin(left_behind(scope, flags)).await {
            Ok(lines) if lines.is_empty() => {}
            Ok(lines) => {
                progress.warn(&format!("not everything has followed:\n  {}", listed(lines)))
            }
            Err(error) => progress.warn(&format!("cannot check the rotation's result: {error:#}")),
        }
    }
    Ok(())
}

/// A line for each holder of a credential that the finished rotation has not reached.
async fn left_behind(scope: Scope, flags: &Flags) -> anyhow::Result<Vec<String>> {
    let cluster = Cluster::connect(flags).await?;
    let deadline = Instant::now() + PATIENCE;
    let root_cas = loop {
        let stale = Box::pin(cluster.stale_root_cas(scope)).await?;
        if stale.is_empty() || Instant::now() >= deadline {
            break stale;
        }
        sleep(POLL).await;
    };
    let followers = cluster.followers(scope).await?.wait(PATIENCE).await;

    let mut lines = Box::pin(cluster.nodes_left_behind(scope)).await?;
    lines.extend(root_cas);
    lines.extend(followers);
    Ok(lines)
}

/// Joins the first lines of an indented list, and counts the others.
fn listed(mut lines: Vec<String>) -> String {
    let more = lines.split_off(lines.len().min(NAMED_MAX)).len();
    if more > 0 {
        lines.push(format!("and {more} more"));
    }
    lines.join("\n  ")
}

fn summary(scope: Scope) -> &'static str {
    match scope {
        Scope::Ca => {
            "The CAs, the administrator's credentials and the token key are new. Copy the kubeconfig \
             again, and make users' certificates, join tokens and tokens for outside programs anew."
        }
        Scope::Admin => {
            "The administrator's credentials are new. Copy the kubeconfig again, and make join tokens anew."
        }
        Scope::TokenKey => "The token key is new. Make tokens for outside programs anew.",
        Scope::FormerCa => "The former CA is retired.",
    }
}

struct Driver<'a> {
    flags: &'a Flags,
    rotation: Rotation,
    grace: Duration,
}

impl Driver<'_> {
    async fn finish(&mut self, progress: &mut Progress) -> anyhow::Result<()> {
        loop {
            self.complete_phase(progress).await?;
            let Some(next) = self.rotation.phase.next() else { return self.wait(Step::End).await };
            self.wait(Step::Enter(next)).await?;
            self.rotation.phase = next;
        }
    }

    async fn complete_phase(&self, progress: &mut Progress) -> anyhow::Result<()> {
        let Rotation { scope, phase, .. } = self.rotation;
        // Masters first: the others get their certificates and tokens from any of them.
        self.wait(Step::Masters).await?;
        let masters_confirmed = Instant::now();
        if scope.includes(Scope::TokenKey) {
            self.wait(Step::Nodes).await?;
        }
        if scope == Scope::Ca {
            self.wait(Step::Members).await?;
            self.wait(Step::ExtensionCas).await?;
        }

        match phase {
            Phase::Share => {
                let masters = Vec::from_iter(self.rotation.masters.keys().map(String::as_str));
                progress.done("share", &format!("the masters are {}", masters.join(", ")));
            }
            Phase::Trust => {
                if scope == Scope::Ca
                    && let Err(error) = Box::pin(self.await_extensions(progress)).await
                {
                    progress.warn(&format!("cannot check the extension API servers: {error:#}"));
                    sleep(EXTENSION_GRACE).await;
                }
                progress.done("trust", "old and new credentials are accepted");
            }
            Phase::Issue => {
                if scope.includes(Scope::TokenKey) {
                    self.wait(Step::TokenSecrets).await?;
                    if let Err(error) = Box::pin(self.await_followers(progress)).await {
                        progress.warn(&format!("cannot check the pods' tokens: {error:#}"));
                    }
                }
                let seconds = self.grace.as_secs();
                progress.done(
                    "issue",
                    &format!("the new keys sign; the old ones work for {seconds} s more"),
                );
                sleep(self.grace).await;
            }
            Phase::Drop => {
                self.wait(Step::Drained(masters_confirmed)).await?;
                if scope.includes(Scope::Admin) {
                    self.wait(Step::JoinTokens).await?;
                }
                progress.done("drop", "the old ones are refused, and their connections closed");
            }
        }
        Ok(())
    }

    /// Holds the API servers' new certificate back until extension API servers accept its CA.
    async fn await_extensions(&self, progress: &Progress) -> anyhow::Result<()> {
        let cluster = Cluster::connect(self.flags).await?;
        let began = Instant::now();
        loop {
            let mut replicas = timeout(EXTENSION_WAIT_MAX, cluster.extension_trust()).await??;
            if replicas.values().any(|trust| *trust == ExtensionTrust::Unknown) {
                sleep_until(began + EXTENSION_GRACE).await;
            }

            replicas.retain(|_, trust| *trust == ExtensionTrust::OnlyOldCa);
            if replicas.is_empty() {
                return Ok(());
            }
            if began.elapsed() >= EXTENSION_WAIT_MAX {
                progress.warn(&format!(
                    "these extension API servers have not read the new CA; restart them:\n  {}",
                    listed(replicas.into_keys().collect())
                ));
                return Ok(());
            }
            sleep(POLL).await;
        }
    }

    /// Holds the grace period back until pods have their new tokens, but only for `--timeout`.
    async fn await_followers(&self, progress: &Progress) -> anyhow::Result<()> {
        let cluster = Cluster::connect(self.flags).await?;
        let mut followers = cluster.followers(self.rotation.scope).await?;

        let lines = followers.wait(PATIENCE.min(self.flags.timeout)).await;
        let rest = self.flags.timeout.saturating_sub(PATIENCE);
        if !lines.is_empty() && !rest.is_zero() {
            let seconds = rest.as_secs();
            progress.print(&format!("Waiting up to {seconds} s, because\n  {}", listed(lines)));
            // Machines that stay behind are named at the rotation's end.
            followers.wait(rest).await;
        }
        Ok(())
    }

    /// Repeats a step until it waits for nothing.
    async fn wait(&self, step: Step) -> anyhow::Result<()> {
        let began = Instant::now();
        let limit = match step {
            Step::Drained(_) => self.flags.timeout.max(DRAIN_TIMEOUT_MIN),
            _ => self.flags.timeout,
        };
        let mut has_explained = false;
        loop {
            let waiting = match self.attempt(step).await {
                Ok(waiting) if waiting.is_empty() => return Ok(()),
                Ok(waiting) => waiting,
                Err(error) if error.is::<Superseded>() => return Err(error),
                Err(error) => vec![format!("the store: {error:#}")],
            };

            let lines = listed(waiting);
            if began.elapsed() >= limit {
                bail!("gave up waiting for\n  {lines}");
            }
            if began.elapsed() >= PATIENCE && !has_explained {
                has_explained = true;
                Progress::new().print(&format!("Waiting for\n  {lines}"));
            }
            sleep(POLL).await;
        }
    }

    /// Runs a step once, and returns what it still waits for. It connects anew, because the
    /// command's own certificate is among those that change.
    async fn attempt(&self, step: Step) -> anyhow::Result<Vec<String>> {
        let attempt = async { Cluster::connect(self.flags).await?.run(step, &self.rotation).await };
        timeout(self.flags.timeout.max(ATTEMPT_TIMEOUT_MIN), Box::pin(attempt)).await?
    }
}
