//! The steps of a rotation. Each can be repeated, and returns what it still waits for.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use tokio::time::Instant;

use api::kinds::secret::{ACCOUNT_NAME, ACCOUNT_TOKEN, ACCOUNT_UID};
use api::kinds::{CONFIG_MAP, LEASE, NODE, POD, SECRET, SERVICE_ACCOUNT};
use api::{Key, Kind, NODE_LEASE_NAMESPACE, Object, Status, bytes};
use apiserver::ExtensionTrust;
use host::data_dir::{HUB_FILE, PKI};
use host::progress::Progress;
use join::rotation::{
    CONFIRMED, FIRST_PIN, MEMBER_ISSUER, MEMBER_NAMESPACE_PREFIX, REQUESTED, Rotation, TOKEN_KEY,
};
use join::{Role, TOKEN_NAMESPACE};
use pki::machine::Fingerprint;
use pki::rotation::{NewKeys, Pending, Phase, Scope};
use pod_volumes::credentials::ROOT_CA;
use registry::{Actor, DeleteOptions, ListOptions, Registry, Subresource, key, token};
use store_client::{Range, Store, Txn};

use super::followers::Followers;
use super::{Flags, waiting};
use crate::datastore::{maintenance, secrets_encrypt};
use crate::members::retire::is_ready;

#[derive(Debug, Clone, Copy)]
pub(super) enum Step {
    /// The masters have confirmed the phase.
    Masters,
    /// The nodes have confirmed the phase.
    Nodes,
    /// The members of a hub have certificates from the CA that signs now.
    Members,
    /// The ConfigMap that extension API servers read has the CAs of this phase.
    ExtensionCas,
    /// The Secrets of service accounts have tokens of the new key.
    TokenSecrets,
    /// The masters, which had confirmed the last phase at this time, have closed the connections of
    /// old credentials.
    Drained(Instant),
    /// No bootstrap token is left.
    JoinTokens,
    /// The stored rotation is in this phase.
    Enter(Phase),
    /// The stored rotation and its reports are deleted.
    End,
}

/// Why this rotation cannot go on, however long it waits.
#[derive(Debug, thiserror::Error)]
pub(super) enum Superseded {
    #[error("another command is rotating the keys too")]
    ByCommand,
    #[error("the master {0} was removed, and may have the new keys; the next run makes others")]
    ByRemoval(String),
}

/// One connection to the cluster.
pub(super) struct Cluster<'a> {
    data_dir: PathBuf,
    store: Store,
    registry: Registry,
    skipped: &'a [String],
}

impl<'a> Cluster<'a> {
    pub(super) async fn connect(flags: &'a Flags) -> anyhow::Result<Self> {
        let data_dir = flags.target.data_dir()?;
        let store = secrets_encrypt::with_keys(&flags.target.connect().await?, &data_dir);
        // No webhook sees a token, and none that is down holds up a rotation.
        let registry = Registry::new(store.clone(), registry::Config::default()).admitted();
        Ok(Self { data_dir, store, registry, skipped: &flags.skip })
    }

    /// Begins a rotation, or returns the unfinished one. `None` if there is nothing to do.
    pub(super) async fn begin(
        &self,
        scope: Scope,
        progress: &Progress,
    ) -> anyhow::Result<Option<Rotation>> {
        // Keeps this master's `up` from seeing the new keys without their rotation.
        let _lock = maintenance::lock(&self.data_dir).await?;
        let dir = self.data_dir.join(PKI);
        let masters = self.machines(Role::Master).await?;
        ensure!(
            !masters.is_empty(),
            "only a cluster that `orchestrator up` runs can rotate its keys"
        );
        if let Some(name) = self.skipped.iter().find(|name| masters.contains_key(*name)) {
            anyhow::bail!(
                "--skip {name}: a master cannot catch up later; start it, or run `{}`",
                advice::command!("node remove {}", name)
            );
        }

        let (unfinished, _) = Rotation::read(&self.store).await?;
        if let Some(old) = &unfinished {
            ensure!(scope.includes(old.scope), old.unfinished());
            let has_keys = Pending::read(&dir)?.is_some_and(|own| own.keys.id() == old.id);
            if has_keys && scope == old.scope && removed(old, &masters).is_none() {
                progress.print("Going on with the unfinished rotation.");
                return Ok(unfinished);
            }
            progress.print("The unfinished rotation begins again, with other keys.");
        } else if scope == Scope::FormerCa && !pki::rotation::has_former_ca(&dir) {
            return Ok(None);
        }

        let keys =
            NewKeys::generate(&dir, scope, masters.clone(), time::OffsetDateTime::now_utc())?;
        let phase = Phase::Share;
        let is_repeat = unfinished.is_some();
        let new = Rotation { id: keys.id(), scope, phase, masters, is_repeat };
        Pending { keys, phase }.write(&dir)?;
        self.replace(unfinished.as_ref(), Some(&new)).await?;
        Ok(Some(new))
    }

    pub(super) async fn has_pods(&self) -> anyhow::Result<bool> {
        let pods = Range { count_only: true, ..Range::prefix(key::prefix(&POD, None)) };
        Ok(self.store.range(&pods).await?.count > 0)
    }

    pub(super) async fn run(&self, step: Step, rotation: &Rotation) -> anyhow::Result<Vec<String>> {
        if !matches!(step, Step::Enter(_) | Step::End) {
            let (stored, _) = Rotation::read(&self.store).await?;
            ensure!(stored.as_ref() == Some(rotation), Superseded::ByCommand);
        }

        match step {
            Step::Masters => return Box::pin(self.masters(rotation)).await,
            Step::Nodes => return Box::pin(self.nodes(rotation)).await,
            Step::Members => return Box::pin(self.members()).await,
            Step::Drained(confirmed) => {
                return Box::pin(self.draining_masters(rotation, confirmed)).await;
            }
            Step::ExtensionCas => Box::pin(self.publish_extension_cas()).await?,
            Step::TokenSecrets => Box::pin(self.renew_token_secrets()).await?,
            Step::JoinTokens => Box::pin(self.revoke_join_tokens()).await?,
            Step::Enter(phase) => {
                self.replace(Some(rotation), Some(&Rotation { phase, ..rotation.clone() })).await?;
            }
            Step::End => self.replace(Some(rotation), None).await?,
        }
        Ok(Vec::new())
    }

    /// Changes the stored rotation from `old` to `new`, unless an earlier attempt has.
    async fn replace(&self, old: Option<&Rotation>, new: Option<&Rotation>) -> anyhow::Result<()> {
        let txn = match old {
            Some(old) => Txn::new().when_value(key::ROTATION, serde_json::to_vec(old)?),
            None => Txn::new().when_absent(key::ROTATION),
        };
        let txn = match new {
            Some(new) => txn.put(key::ROTATION, serde_json::to_vec(new)?),
            None => {
                let reports =
                    self.store.range(&Range::prefix(key::ROTATION_REPORTS)).await?.entries;
                reports
                    .into_iter()
                    .fold(txn.delete(key::ROTATION), |txn, report| txn.delete(report.key))
            }
        };

        let is_done = self.store.txn(txn).await?.succeeded
            || Rotation::read(&self.store).await?.0.as_ref() == new;
        ensure!(is_done, Superseded::ByCommand);
        Ok(())
    }

    async fn machines(&self, role: Role) -> anyhow::Result<BTreeMap<String, Fingerprint>> {
        let all = join::bindings(&self.store).await?.into_iter();
        Ok(all
            .filter(|(_, bound)| bound.role == role)
            .map(|(name, bound)| (name, bound.key))
            .collect())
    }

    /// A line for each master that has not confirmed the phase.
    async fn masters(&self, rotation: &Rotation) -> anyhow::Result<Vec<String>> {
        let masters = self.machines(Role::Master).await?;
        if let Some(name) = removed(rotation, &masters) {
            return Err(Superseded::ByRemoval(name.clone()).into());
        }

        let reports = join::rotation::reports(&self.store).await?;
        let waiting = masters.keys().filter_map(|name| {
            let why = match reports.get(name).filter(|report| report.step == rotation.step()) {
                Some(report) => format!("{}; mend that", report.error.as_ref()?),
                None => "it is down, or runs an older release; start or upgrade it".to_owned(),
            };
            Some(format!(
                "the master {name}: {why}, or run `{}`",
                advice::command!("node remove {}", name)
            ))
        });
        Ok(waiting.collect())
    }

    /// A line for each master that may still have connections of old credentials.
    async fn draining_masters(
        &self,
        rotation: &Rotation,
        confirmed: Instant,
    ) -> anyhow::Result<Vec<String>> {
        // A master may have failed, or been removed, since it has confirmed the phase.
        let unconfirmed = self.masters(rotation).await?;
        if !unconfirmed.is_empty() {
            return Ok(unconfirmed);
        }

        let masters = self.machines(Role::Master).await?;
        let reports = join::rotation::reports(&self.store).await?;
        let lines = masters.keys().filter_map(|name| {
            waiting::draining_master(name, reports.get(name)?.is_draining, confirmed.elapsed())
        });
        Ok(lines.collect())
    }

    /// Asks the nodes to enter the phase, and returns a line for each that has not confirmed it.
    async fn nodes(&self, rotation: &Rotation) -> anyhow::Result<Vec<String>> {
        let joined = self.machines(Role::Node).await?;
        let step = rotation.step();
        let keys = pki::token_keys(&self.data_dir.join(PKI))?;
        let request = |node: &mut Object| {
            node.set_annotation(REQUESTED, &step);
            if rotation.phase >= Phase::Issue {
                node.set_annotation(TOKEN_KEY, keys.signing_id());
            }
        };

        let mut nodes = self.registry.listing(&NODE, None, &ListOptions::default()).await?;
        let mut unconfirmed = Vec::new();
        while let Some(node) = nodes.next().await? {
            if !joined.contains_key(node.name()) || node.annotation(CONFIRMED) == Some(&step) {
                continue;
            }
            if node.annotation(REQUESTED) != Some(&step) {
                self.modify(&NODE, &node.key(), &request).await?;
            }
            if !self.is_skipped(node.name()) {
                unconfirmed.push(node.name().to_owned());
            }
        }

        let all = ListOptions::default();
        let leases = self.registry.list(&LEASE, Some(NODE_LEASE_NAMESPACE), &all).await?.items;
        let leases = BTreeMap::from_iter(leases.iter().map(|lease| (lease.name(), lease)));
        let lines = unconfirmed
            .iter()
            .map(|name| waiting::unconfirmed_node(name, leases.get(name.as_str()).copied(), &step));
        Ok(lines.collect())
    }

    /// The Nodes that `up` does not run, each with what a rotation does to it.
    async fn unmanaged_nodes(&self, scope: Scope) -> anyhow::Result<Vec<(String, &'static str)>> {
        let managed = join::bindings(&self.store).await?;
        let mut nodes = self.registry.listing(&NODE, None, &ListOptions::default()).await?;
        let mut unmanaged = Vec::new();
        while let Some(node) = nodes.next().await? {
            if !managed.contains_key(node.name())
                && let Some(loss) = waiting::loss_of_unmanaged(&node, scope)
            {
                unmanaged.push((node.name().to_owned(), loss));
            }
        }
        Ok(unmanaged)
    }

    /// The nodes of `up` that are not skipped: the Ready ones, and the others.
    async fn nodes_by_readiness(&self) -> anyhow::Result<(Vec<String>, Vec<String>)> {
        let managed = join::bindings(&self.store).await?;
        let mut nodes = self.registry.listing(&NODE, None, &ListOptions::default()).await?;

        let mut ready = Vec::new();
        let mut others = Vec::new();
        while let Some(node) = nodes.next().await? {
            if managed.contains_key(node.name()) && !self.is_skipped(node.name()) {
                let list = if is_ready(node.as_value()) { &mut ready } else { &mut others };
                list.push(node.name().to_owned());
            }
        }
        Ok((ready, others))
    }

    pub(super) async fn followers(&self, scope: Scope) -> anyhow::Result<Followers> {
        let (ready, _) = self.nodes_by_readiness().await?;
        Box::pin(Followers::find(&self.data_dir, scope, ready)).await
    }

    /// A line for each node that cannot follow a rotation, unless `--skip` names it.
    pub(super) async fn obstacles(&self, scope: Scope) -> anyhow::Result<Vec<String>> {
        let mut nodes = self.unmanaged_nodes(scope).await?;
        nodes.retain(|(name, _)| !self.is_skipped(name));
        Ok(nodes.iter().map(|(name, loss)| waiting::unmanaged_node(name, loss)).collect())
    }

    /// A line for each node that a finished rotation has not reached.
    pub(super) async fn nodes_left_behind(&self, scope: Scope) -> anyhow::Result<Vec<String>> {
        let nodes = self.unmanaged_nodes(scope).await?;
        let mut lines =
            Vec::from_iter(nodes.iter().map(|(name, loss)| format!("the node {name} {loss}")));
        let (_, not_ready) = self.nodes_by_readiness().await?;
        for name in not_ready {
            lines.push(format!("the pods on {name} are not checked: the node is not Ready"));
        }
        Ok(lines)
    }

    /// A line for each namespace whose pods still get the old CA. That holds up no phase, or its
    /// users could keep the old keys valid.
    pub(super) async fn stale_root_cas(&self, scope: Scope) -> anyhow::Result<Vec<String>> {
        let mut lines = Vec::new();
        if !matches!(scope, Scope::Ca | Scope::FormerCa) {
            return Ok(lines);
        }

        let ca = pki::rotation::server_ca(&self.data_dir.join(PKI))?;
        let mut maps = self.registry.listing(&CONFIG_MAP, None, &ListOptions::default()).await?;
        while let Some(map) = maps.next().await? {
            if map.name() == ROOT_CA && map.text("/data/ca.crt") != Some(ca.as_str()) {
                lines.push(format!("the ConfigMap {} still gives pods the old CA", map.key()));
            }
        }
        Ok(lines)
    }

    /// On a federation's hub, a line for each member cluster whose certificate is of another CA.
    async fn members(&self) -> anyhow::Result<Vec<String>> {
        if !self.data_dir.join(HUB_FILE).exists() {
            return Ok(Vec::new());
        }

        let ca = pki::rotation::server_ca(&self.data_dir.join(PKI))?;
        let pin = Fingerprint::of_pem(&ca).context("ca.crt is damaged")?.to_string();
        let keep_id = |map: &mut Object| {
            if map.annotation(FIRST_PIN).is_none() {
                map.set_annotation(FIRST_PIN, &pin);
            }
        };
        self.modify(&CONFIG_MAP, &Key::namespaced("kube-public", ROOT_CA), &keep_id).await?;

        let issuer = pki::rotation::issuer(&ca);
        let leases = self.registry.list(&LEASE, None, &ListOptions::default()).await?.items;
        let behind = leases.iter().filter(|lease| {
            lease.name() == "member" && lease.annotation(MEMBER_ISSUER) != issuer.as_deref()
        });
        let names =
            behind.filter_map(|lease| lease.namespace()?.strip_prefix(MEMBER_NAMESPACE_PREFIX));
        let awaited = names.filter(|name| !self.is_skipped(name));
        Ok(awaited.map(|name| waiting::silent("member", name)).collect())
    }

    fn is_skipped(&self, name: &str) -> bool {
        self.skipped.iter().any(|skipped| skipped == name)
    }

    /// The API servers write the same, but later, and not while a webhook refuses it.
    async fn publish_extension_cas(&self) -> anyhow::Result<()> {
        let client_ca = self.read_pki("ca.crt")?;
        let front_proxy_ca = self.read_pki("front-proxy-ca.crt")?;

        let publish = |map: &mut Object| {
            map.set("/data/client-ca-file", client_ca.clone());
            map.set("/data/requestheader-client-ca-file", front_proxy_ca.clone());
        };
        let key = Key::namespaced("kube-system", "extension-apiserver-authentication");
        match self.modify(&CONFIG_MAP, &key, &publish).await {
            Err(status) if status.is_not_found() => Ok(()),
            published => Ok(published?),
        }
    }

    /// What each replica of an extension API server accepts, in the phase `Trust`.
    pub(super) async fn extension_trust(&self) -> anyhow::Result<BTreeMap<String, ExtensionTrust>> {
        let cas = self.read_pki("front-proxy-ca.crt")?;
        Ok(Box::pin(apiserver::extension_trust(&self.registry, &cas)).await?)
    }

    fn read_pki(&self, name: &str) -> anyhow::Result<String> {
        let path = self.data_dir.join(PKI).join(name);
        std::fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))
    }

    async fn renew_token_secrets(&self) -> anyhow::Result<()> {
        let keys = pki::token_keys(&self.data_dir.join(PKI))?;
        let mut secrets = self.registry.listing(&SECRET, None, &ListOptions::default()).await?;
        while let Some(secret) = secrets.next().await? {
            if secret.text("/type") != Some(ACCOUNT_TOKEN) {
                continue;
            }
            let held = secret.text("/data/token");
            let old = held.and_then(|held| String::from_utf8(bytes::decode(held).ok()?).ok());
            let Some(old) = old.filter(|old| keys.signer_of(old) != Some(keys.signing_id())) else {
                continue;
            };

            // A Secret of a deleted account must not get a token of its namesake.
            let key = secret.key();
            let name = secret.annotation(ACCOUNT_NAME).unwrap_or_default().to_owned();
            let account =
                self.registry.find(&SERVICE_ACCOUNT, &Key { name, ..key.clone() }).await?;
            let Some(account) =
                account.filter(|own| secret.annotation(ACCOUNT_UID) == Some(own.uid()))
            else {
                continue;
            };

            let new = token::legacy(&keys, &account, &key.name);
            let renew = |current: &mut Object| {
                if current.uid() == secret.uid() {
                    current.set("/data/token", bytes::encode(new.as_bytes()));
                    current.set_annotation(token::PREVIOUS_TOKEN, &pki::rotation::digest(&old));
                }
            };
            match self.modify(&SECRET, &key, &renew).await {
                // The Secret is immutable.
                Err(status) if status.code == 422 => Progress::new()
                    .warn(&format!("the Secret {key} gets no new token; make it anew: {status}")),
                renewed => renewed?,
            }
        }
        Ok(())
    }

    async fn revoke_join_tokens(&self) -> anyhow::Result<()> {
        let mut secrets =
            self.registry.listing(&SECRET, Some(TOKEN_NAMESPACE), &ListOptions::default()).await?;
        while let Some(secret) = secrets.next().await? {
            if secret.text("/type") == Some("bootstrap.kubernetes.io/token") {
                self.registry
                    .delete(&actor(), &SECRET, &secret.key(), &DeleteOptions::default())
                    .await?;
            }
        }
        Ok(())
    }

    async fn modify(
        &self,
        kind: &Kind,
        key: &Key,
        change: &(dyn Fn(&mut Object) + Sync),
    ) -> Result<(), Status> {
        let change = |object: &mut Object| {
            change(object);
            Ok(())
        };
        self.registry.modify(&actor(), kind, key, Subresource::Main, change).await.map(drop)
    }
}

/// A master with which the rotation began, and that is not among `masters`.
fn removed<'a>(
    rotation: &'a Rotation,
    masters: &BTreeMap<String, Fingerprint>,
) -> Option<&'a String> {
    let mut began = rotation.masters.iter();
    began.find(|(_, key)| masters.values().all(|present| present != *key)).map(|(name, _)| name)
}

fn actor() -> Actor {
    Actor::system("system:apiserver")
}
