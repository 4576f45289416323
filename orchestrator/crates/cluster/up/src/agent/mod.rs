//! The process of `up` on a node that has joined by token: kubelet, proxy and DNS over the API, and
//! the tunnel to the masters. It holds no key but its own.
//!
//! Like a master, it restarts its components within the process when the certificates or the
//! cluster's settings change. It needs no master to start: pods that ran are adopted and kept running.

mod checkpoint;
mod credentials;
mod holder;
mod masters;
mod rotation;

use anyhow::Context as _;
use tokio::sync::watch::Sender;

use admin::status::check;
use api::Ips;
use flags::config::Config;
use host::data_dir::{DataDir, LOG_FILE};
use host::footprint::Footprint;
use host::progress::Progress;
use host::ranges::{Ranges, RequestedRanges};
use host::record::{NodeTrace, Record};
use host::report::Report;
use host::signals::{ShutdownMode, Signals};
use host::watch::{HostWatch, PrimaryAddress};
use host::{addresses, claim, node_name, notify};
use join::{Credentials, Membership, Transport};
use pki::jwt::SigningKeys;

use self::credentials::Renewal;
use self::holder::Claim;
use self::masters::Follower;
use crate::components::node::NodeKeys;
use crate::components::stages::Stages;
use crate::components::task_report::{self, Destination};
use crate::node::NodeSetup;
use crate::reach::MasterAddresses;
use crate::{Outcome, stall};

const REVOKED: &str = "The cluster no longer has this node, and may run its pods elsewhere.";

/// What a node keeps while its components restart.
pub(crate) struct Agent<'a> {
    config: &'a Config,
    data: &'a DataDir,
    signals: Signals,
    listener: std::net::TcpListener,
    footprint: Footprint,
    /// The routes that overlap the ranges, as far as they have been reported.
    overlaps: Vec<String>,
    /// The node's addresses in the last run.
    node_ip: Option<Ips>,
    was_ready: bool,
    claim: Option<Claim>,
}

impl<'a> Agent<'a> {
    /// Checks the machine, and takes the kubelet's port.
    pub(crate) async fn start(
        config: &'a Config,
        data: &'a DataDir,
        progress: &Progress,
    ) -> anyhow::Result<Self> {
        anyhow::ensure!(config.has_node(), "--no-node: this machine has joined as a node");
        for flag in &config.flags.given_for_masters {
            progress.warn(&format!("--{flag} has no effect on a node; give it to the masters"));
        }
        let signals = Signals::listen()?;
        let before = read_record(data)?;
        let footprint = claim::footprint(data.path(), before.node.as_ref()).await;
        check::print_findings(data.path(), Some(&footprint), progress);
        config.flags.node.node_ip.map(addresses::check_node_ip).transpose()?;
        let address = config.flags.node.kubelet_address();
        let listener = host::bind("--kubelet-port", address)?.into_std()?;
        node_name::record(data.path(), &config.node_name).with_context(|| cannot_write(data))?;
        Ok(Self {
            config,
            data,
            signals,
            listener,
            footprint,
            overlaps: Vec::new(),
            node_ip: None,
            was_ready: false,
            claim: None,
        })
    }

    /// Starts the components, and runs them until they are to stop or to restart.
    pub(crate) async fn serve(&mut self, progress: &mut Progress) -> anyhow::Result<Outcome> {
        let config = self.config;
        let data_dir = self.data.path();
        let watch = Box::pin(self.read_host(&read_membership(self.data)?)).await?;
        let mut renewal = Renewal::new(data_dir, &config.node_name, watch.node_ip.subscribe());
        self.renew_at_start(&mut renewal, progress).await?;
        let membership = read_membership(self.data)?;
        let network = (Ranges::of(&membership.settings), primary_address(&membership));
        if network != (watch.ranges, watch.primary) {
            return Ok(Outcome::Restart("the cluster's network has changed".to_owned()));
        }
        let credentials = read_credentials(data_dir)?;
        self.claim_ranges(watch.ranges).await?;

        let stages = Stages::new(config, watch.ranges, self.was_ready);
        let client = connect(&credentials, &membership, &stages)?;
        let claim = Claim::at(&mut self.claim, config, watch.node_ip.subscribe());
        let guarded = claim.guard(&client);
        let context = checkpoint::context(&guarded, &membership, &stages);
        claim.start_disk_guard(&stages, &context);
        let destination = Destination::Lease(context.backend().clone());
        task_report::start(&stages.edge, &config.node_name, destination);
        let follower = Follower::new(config, &client, &membership, &renewal.contact);
        let setup = NodeSetup {
            config,
            membership: &membership,
            footprint: &self.footprint,
            node_ip: watch.node_ip.subscribe(),
            external_ip: follower.external_ip.subscribe(),
            keys: node_keys(&credentials, &renewal),
            masters: Some(guarded.with_own_connection()),
            routes: None,
        };
        let log = data_dir.join(LOG_FILE);
        setup.start_tunnel(&stages.edge, &guarded, self.listener.local_addr()?.port());
        let start = async {
            let listener = host::share(&self.listener)?;
            let state = tokio::select! {
                started = Box::pin(setup.start(&stages, &context, listener)) => started?,
                never = stall::report(&log) => match never {},
            };
            self.config.record_settings();
            announce(progress, &state, self.was_ready);
            self.was_ready = true;
            stages.supervisor.allow_restarts();
            std::future::pending().await
        };
        let outcome = tokio::select! {
            failure = start => failure,
            duplicate = Box::pin(claim.keep(&client, &context)) => Err(duplicate.into()),
            outcome = stages.failed(|| false) => outcome,
            never = Box::pin(follower.run(&context, &watch)) => match never {},
            change = watch.changed(&mut self.overlaps) => Ok(Outcome::Restart(change)),
            change = Box::pin(renewal.keep(&client, &credentials, &membership, &setup.keys)) => match change {
                Ok(change) => Ok(Outcome::Restart(change.to_owned())),
                Err(refusal @ join::Error::Revoked { .. }) => {
                    stop_revoked(&stages, &mut self.signals, progress).await;
                    Err(refusal.into())
                }
                Err(refusal) => Err(refusal.into()),
            },
            never = rotation::follow(&setup, &context, &client) => match never {},
            mode = self.signals.next() => {
                notify::stopping();
                stages.stop(mode, &mut self.signals, progress).await.map(|()| Outcome::Stopped)
            }
        };
        self.node_ip = Some(watch.node_ip());
        stages.abandon().await;
        outcome
    }

    /// Renews the certificates. A node that the cluster has removed stops its pods.
    async fn renew_at_start(
        &mut self,
        renewal: &mut Renewal<'_>,
        progress: &mut Progress,
    ) -> Result<(), join::Error> {
        let renewed = Box::pin(renewal.at_start(progress)).await;
        if matches!(renewed, Err(join::Error::Revoked { .. })) {
            Box::pin(self.stop_pods(progress)).await;
        }
        renewed
    }

    /// Stops the pods of the last run, before any component has started.
    async fn stop_pods(&mut self, progress: &Progress) {
        let pods = kubelet::RunningPods::find(self.data.path()).await;
        if pods.count() > 0 {
            progress.print(&format!("{REVOKED} Stopping them."));
            tokio::select! {
                () = pods.stop(None, &|_| ()) => {}
                _ = self.signals.next() => progress.print("Pods that still run stay."),
            }
        }
    }

    /// Reads the machine's name, and its address towards the masters.
    async fn read_host(&mut self, membership: &Membership) -> anyhow::Result<HostWatch> {
        let ranges = Ranges::of(&membership.settings);
        let fixed_ip = self.config.flags.node.node_ip;
        let masters = match fixed_ip.and_then(|fixed| fixed.get(ranges.primary_family())) {
            Some(_) => Vec::new(),
            None => {
                MasterAddresses::new(&membership.masters, membership)
                    .await
                    .choose(self.data.path())
                    .await
            }
        };
        let primary = primary_address(membership);
        let found = addresses::node_addresses(&masters, ranges, fixed_ip, self.node_ip)
            .context("cannot list this machine's addresses")?;
        let node_ip = primary.usable(found, ranges).or(self.node_ip).unwrap_or(found);
        self.node_ip = Some(node_ip);
        Ok(HostWatch {
            host_name: host::name()?,
            node_ip: Sender::new(node_ip),
            primary,
            fixed_ip,
            masters: Sender::new(masters),
            // A node restarts for its certificates only once it has new ones.
            certificates_good_for: time::OffsetDateTime::UNIX_EPOCH
                ..time::Date::MAX.midnight().assume_utc(),
            ranges,
            footprint: Some(self.footprint.clone()),
        })
    }

    /// Listens in the cluster's families, routes its ranges, and records them for `down`.
    async fn claim_ranges(&mut self, ranges: Ranges) -> anyhow::Result<()> {
        self.config.flags.node.check_families(ranges.cluster.families())?;
        host::rebind("--kubelet-port", &mut self.listener, ranges)?;

        let before = read_record(self.data)?;
        let mut record = Record { ranges: Some(ranges), ..before.clone() };
        let requested = RequestedRanges::exactly(ranges);
        let claimed = claim::claim(requested, Some(&record), &self.footprint).await;
        claimed.context("this machine cannot use the cluster's ranges")?;
        record.node = Some(NodeTrace::of(ranges, &self.footprint));
        if record != before {
            record.write(self.data.path()).with_context(|| cannot_write(self.data))?;
        }
        Ok(())
    }
}

fn primary_address(membership: &Membership) -> PrimaryAddress {
    match membership.settings.transport {
        // Without a bridge of ours, the DNS server listens at the node's address.
        Transport::Cni => PrimaryAddress::Bound,
        Transport::Vxlan { .. } | Transport::Direct => PrimaryAddress::Followed,
        Transport::Wireguard { .. } => PrimaryAddress::Optional,
    }
}

/// Stops a node that the cluster has removed, with its pods. The removal stays the process's error.
async fn stop_revoked(stages: &Stages, signals: &mut Signals, progress: &mut Progress) {
    progress.print(REVOKED);
    if let Err(error) = stages.stop(ShutdownMode::StopPods, signals, progress).await {
        progress.warn(&error.to_string());
    }
}

fn connect(
    Credentials { ca, client_certificate, key, .. }: &Credentials,
    membership: &Membership,
    stages: &Stages,
) -> anyhow::Result<component_client::Client> {
    let tls = component_client::tls(ca, client_certificate, key)?;
    Ok(component_client::Client::new(masters::servers(membership), tls, &stages.front.tasks))
}

fn node_keys(credentials: &Credentials, renewal: &Renewal<'_>) -> NodeKeys {
    let mut status = kubelet::CredentialStatus::default();
    status.client_certificate = Some(credentials.client_certificate.clone());
    status.renew_errors = std::sync::Arc::clone(&renewal.errors);
    NodeKeys {
        certificate: credentials.serving_certificate.clone(),
        key: credentials.key.clone(),
        ca: credentials.ca.clone(),
        token_keys: SigningKeys::none(),
        status,
        rotated: kubelet::Rotated::default(),
    }
}

fn announce(progress: &mut Progress, state: &str, again: bool) {
    progress.done("node", state);
    let outcome =
        if state.contains(crate::node::LACKS_RUNTIME) { "has started" } else { "is ready" };
    notify::ready(&format!("The node {outcome}"));
    let total = progress.total();
    let word = if again { " again" } else { "" };
    progress.print(&format!("The node {outcome}{word} after {total}."));
    Report::Ready.send();
    if !again && !notify::is_service() && !host::report::is_detached() {
        progress.print("Ctrl-C stops the pods and this process; pressed twice, the pods stay.");
    }
}

fn read_credentials(data_dir: &std::path::Path) -> anyhow::Result<Credentials> {
    let credentials = Credentials::read(data_dir).context("cannot read the node's keys")?;
    anyhow::ensure!(
        !credentials.is_damaged(),
        "client.crt or serving.crt in {} is damaged; start again when a master answers",
        data_dir.join(join::MACHINE_FOLDER).display()
    );
    Ok(credentials)
}

fn read_record(data: &DataDir) -> anyhow::Result<Record> {
    Ok(Record::read(data.path()).with_context(|| cannot_read(data))?.unwrap_or_default())
}

fn read_membership(data: &DataDir) -> anyhow::Result<Membership> {
    let membership = Membership::read(data.path()).with_context(|| cannot_read(data))?;
    membership.with_context(|| cannot_read(data))
}

fn cannot_read(data: &DataDir) -> String {
    format!("cannot read data directory {}", data.path().display())
}

fn cannot_write(data: &DataDir) -> String {
    format!("cannot write to data directory {}", data.path().display())
}
