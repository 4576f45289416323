//! How a new leader gets a timeline: it takes over the cluster's own, or begins another.
//!
//! It first commits a random token to the replicated state, and then creates a claim with that
//! token. So after a crash between the two steps the cluster still knows every claim of its own,
//! while a clone knows none that was made after the cloning.

use base::blocking::run_blocking;
use bucket::Location;

use super::claim::{self, Claim, SUPERSEDED_MAX, Superseded};
use super::fence::{self, Fence};
use super::listing::{self, Extent};
use super::monitor::Activity;
use super::ownership::{Evidence, Verdict};
use super::probe::Probe;
use super::records::{Record as _, Report, Tenure, Token};
use super::resume::{self, Resumption};
use super::service::{Service, Source};
use super::{Error, Owner, names, now};
use store_engine::logging;

/// A timeline that this member may write.
pub(super) struct Claimed {
    pub(super) name: String,
    pub(super) fence: Fence,
    pub(super) resumption: Resumption,
}

/// What a leader does with the timeline that its data name.
enum Plan {
    Continue {
        predecessor: Option<Box<Claim>>,
        resumption: Resumption,
    },
    /// It was saved in this place, and is gone.
    Recreate,
    Leave {
        reason: &'static str,
        supersedes: Superseded,
    },
    Refuse {
        reason: &'static str,
    },
}

impl Plan {
    fn leave(reason: &'static str) -> Self {
        Self::Leave { reason, supersedes: Superseded::new() }
    }

    /// A copy writes beside its original only if it was told to.
    fn for_copy(source: Source, reason: &'static str) -> Self {
        if source == Source::Cluster { Self::Refuse { reason } } else { Self::leave(reason) }
    }
}

/// Makes one attempt; `None` if a newer claim has come between, such as the last heartbeat of the
/// former leader. All attempts of a writer use the same token.
pub(super) async fn claim(service: &Service<'_>, token: Token) -> Result<Option<Claimed>, Error> {
    let Service { member, config, .. } = service;
    let leadership = *member.raft.subscribe().borrow();
    if !leadership.ready {
        return Err(not_leader());
    }

    let evidence = evidence(service).await?;
    let mut tenure = current_tenure(service).await?;
    let plan = plan(service, &tenure, &evidence).await?;
    // To a leader that was deposed unawares, the claim of its successor looks foreign.
    if !matches!(plan, Plan::Continue { .. }) && !member.is_confirmed_leader().await {
        return Err(not_leader());
    }

    let (predecessor, resumption) = match plan {
        Plan::Continue { predecessor, resumption } => (predecessor, resumption),
        Plan::Recreate => (None, Resumption::Missing),
        Plan::Refuse { reason } => match refuse(service, reason).await {},
        Plan::Leave { reason, supersedes } => {
            logging::warn!(left = tenure.timeline, reason, "the backup begins a new timeline");
            tenure = new_tenure(service, supersedes).await?;
            (None, Resumption::Empty)
        }
    };

    tenure.add(token, predecessor.as_ref().map(|claim| claim.token));
    tenure.generation = service.generation;
    let is_committed = || Tenure::read(&member.reader).as_ref() == Some(&tenure);
    if !is_committed() {
        member.raft.propose_as_leader(leadership.term, tenure.command(), false).await;
    }
    if !member.is_confirmed_leader().await || !is_committed() {
        return Err(not_leader());
    }
    member.settle().await;

    if predecessor.is_none() {
        probe_superseded(&config.location, &tenure.supersedes).await?;
    }

    let predecessor = predecessor.unwrap_or_default();
    let period = fence::period(config.interval);
    let claim = Claim {
        epoch: predecessor.epoch.saturating_add(1),
        token: token.id,
        lock_id: evidence.lock_id,
        beat: 0,
        period,
        silence_max: fence::silence_max(period, config.retention),
        last_urgent: Some(member.monitor.last_urgent()),
        owner: Some((member.owner)()),
        time: now().as_microsecond(),
        is_released: false,
        is_encrypted: config.location.passphrase().is_some(),
        ages: predecessor.ages,
        supersedes: tenure.supersedes,
    };
    let fence = Fence::acquire(&config.location, &tenure.timeline, claim).await?;
    Ok(fence.map(|fence| Claimed { name: tenure.timeline, fence, resumption }))
}

/// Has those clusters send a heartbeat that have lived on since this one was restored. Without it, a
/// drill would pass for the successor of an idle cluster.
async fn probe_superseded(place: &Location, superseded: &Superseded) -> Result<(), Error> {
    if superseded.is_empty() {
        return Ok(());
    }
    for name in listing::timeline_names(place).await? {
        if let Some(position) = superseded.get(&name) {
            Probe::Heartbeat.send(place, &name, position.epoch).await?;
        }
    }
    Ok(())
}

/// Fails for the rest of this leadership: a clone that tried again would take the timeline as soon
/// as its original stops.
async fn refuse(service: &Service<'_>, reason: &str) -> ! {
    let error = Error::Local(format!(
        "the timeline cannot be continued, since {reason}; start this member with --backup-url \
         to begin a new one, or with --backup-url none"
    ));
    service.member.monitor.attempted::<()>(Activity::Changes, Err(error));
    std::future::pending().await
}

fn not_leader() -> Error {
    Error::Local("the cluster has not confirmed this member as the writer".to_owned())
}

async fn evidence(Service { member, .. }: &Service<'_>) -> Result<Evidence, Error> {
    let home = member.home.clone();
    let tokens = member.tokens();
    let is_witness = member.is_witness();
    run_blocking(move || {
        let is_copied_directory = home.is_copy()?;
        Ok(Evidence { tokens, is_witness, is_copied_directory, lock_id: home.lock_id() })
    })
    .await
}

/// The recorded timeline, or else one that release 0.2 has written, or else a new one.
async fn current_tenure(service: &Service<'_>) -> Result<Tenure, Error> {
    let Service { member, config, .. } = service;
    if let Some(tenure) = Tenure::read(&member.reader) {
        return Ok(tenure);
    }
    if let Some(timeline) = (member.owner)().timeline(&config.location).await? {
        return Ok(Tenure { timeline, ..Tenure::default() });
    }

    let home = member.home.clone();
    let origin = run_blocking(move || home.origin()).await?;
    let was_never_off = service.generation == Some(0);
    if origin.is_encrypted && config.location.passphrase().is_none() && was_never_off {
        return Err(Error::Local(
            "these data come from an encrypted backup: give --backup-passphrase-file, or start \
             once with --backup-url none to end encryption"
                .to_owned(),
        ));
    }
    new_tenure(service, origin.supersedes).await
}

async fn new_tenure(service: &Service<'_>, supersedes: Superseded) -> Result<Tenure, Error> {
    let newest = listing::timeline_names(&service.config.location).await?.pop();
    let timeline = names::timeline(now(), newest.as_deref(), service.random.salt());
    let supersedes = supersedes.into_iter().rev().take(SUPERSEDED_MAX).collect();
    Ok(Tenure { timeline, supersedes, ..Tenure::default() })
}

async fn plan(service: &Service<'_>, tenure: &Tenure, evidence: &Evidence) -> Result<Plan, Error> {
    let timeline = service.config.location.below(&tenure.timeline);
    let (predecessor, owner) = tokio::join!(claim::newest(&timeline), Owner::read(&timeline));

    // A mistyped passphrase on one member must not lead to a backup that nobody can open.
    let may_rekey = service.generation.is_none() || service.generation != tenure.generation;
    let predecessor = match predecessor {
        Err(Error::Damaged { .. }) => return Ok(Plan::leave("its claim is damaged")),
        Err(Error::Passphrase(_)) if may_rekey => {
            return Ok(Plan::leave("the passphrase has changed"));
        }
        Err(error @ Error::Passphrase(_)) => {
            service.passphrase_refused.notify_one();
            return Err(error);
        }
        claim => claim?,
    };

    let owner = predecessor.as_ref().and_then(|claim| claim.owner.clone()).or(owner?);
    if owner.as_ref().is_some_and(|owner| !owner.is_same_cluster(&(service.member.owner)())) {
        if evidence.is_copied_directory {
            return Ok(Plan::for_copy(service.source, "this data directory is a copy"));
        }
        return Ok(Plan::leave("the cluster was founded anew"));
    }
    if let Some(reason) =
        foreign_writer(service, &tenure.timeline, predecessor.as_ref(), evidence).await?
    {
        return Ok(Plan::for_copy(service.source, reason));
    }

    let catalog = listing::catalog(&timeline, Extent::Recent).await?;
    if predecessor.is_none() && owner.is_none() && catalog.head().is_none() {
        return plan_for_missing(service, tenure);
    }
    let Some(resumption) = resume::find(service, &timeline, &catalog).await? else {
        return Ok(Plan::for_copy(
            service.source,
            "it has another history than this data directory",
        ));
    };

    // A timeline is encrypted as a whole, so that the clear one can be removed.
    let is_clear =
        predecessor.as_ref().map_or_else(|| owner.is_some(), |claim| !claim.is_encrypted);
    let reason = if is_clear && timeline.passphrase().is_some() {
        "it is not encrypted, and stays readable until you remove it"
    } else if tenure.tokens.is_empty() && service.member.raft.is_sole_voter() {
        // This may be a copy whose original still writes: 0.2 neither makes claims nor heeds them.
        "it was written by release 0.2, and stays until you remove it"
    } else {
        return Ok(Plan::Continue { predecessor: predecessor.map(Box::new), resumption });
    };

    let mut supersedes = tenure.supersedes.clone();
    let position = listing::position(&catalog, predecessor.as_ref());
    supersedes.extend(position.map(|position| (tenure.timeline.clone(), position)));
    Ok(Plan::Leave { reason, supersedes })
}

/// A timeline without files is new, unless a leader has reported that it saved changes there.
fn plan_for_missing(service: &Service<'_>, tenure: &Tenure) -> Result<Plan, Error> {
    let location = &service.config.location;
    let url = location.url(&tenure.timeline);
    let reported = Report::read(&service.member.reader).and_then(|report| report.url);
    if service.source == Source::Embedder || reported.as_ref() != Some(&url) {
        return Ok(Plan::Continue { predecessor: None, resumption: Resumption::Empty });
    }

    if service.source == Source::Cluster && matches!(location, Location::Folder(_)) {
        return Err(Error::Location(format!(
            "{url} is missing: is the folder mounted? To make it anew, start this member with \
             --backup-url"
        )));
    }
    Ok(Plan::Recreate)
}

/// Why the timeline belongs to another cluster, if it does. This may wait for some heartbeats.
async fn foreign_writer(
    service: &Service<'_>,
    timeline: &str,
    claim: Option<&Claim>,
    evidence: &Evidence,
) -> Result<Option<&'static str>, Error> {
    match (evidence.judge(claim), claim) {
        (Verdict::Foreign(reason), _) => Ok(Some(reason)),
        (Verdict::OursIfSilent, Some(claim)) => {
            logging::info!("checking that the backup's last writer has ended");
            let is_alive = tokio::select! {
                is_alive = fence::is_alive(&service.config.location, timeline, claim) => is_alive?,
                () = service.member.monitor.witnessed.cancelled() => false,
            };
            Ok(is_alive.then_some("another copy of this cluster is writing it"))
        }
        _ => Ok(None),
    }
}
