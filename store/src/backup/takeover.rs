//! How a new leader gets a timeline: it takes over the cluster's own, or begins another.
//!
//! It first commits a random token to the replicated state, and then creates a claim with that
//! token. So after a crash between the two steps the cluster still knows every claim of its own,
//! while a clone knows none that was made after the cloning.

use bucket::Location;

use super::claim::{self, Claim, SUPERSEDED_MAX, Superseded};
use super::fence::{self, Fence};
use super::listing::{self, Extent};
use super::ownership::{Evidence, Verdict};
use super::records::{Record as _, Tenure, Token};
use super::resume::{self, Resumption};
use super::service::Service;
use super::{Error, Owner, blocking, names, now};

/// A timeline that this member may write.
pub(super) struct Claimed {
    pub(super) name: String,
    pub(super) fence: Fence,
    pub(super) resumption: Resumption,
}

/// What a leader does with the timeline that its data name.
enum Plan {
    Continue { predecessor: Option<Box<Claim>>, resumption: Resumption },
    Leave { reason: &'static str, supersedes: Superseded },
}

impl Plan {
    fn leave(reason: &'static str) -> Self {
        Self::Leave { reason, supersedes: Superseded::new() }
    }
}

/// Makes one attempt. All attempts of a writer use the same token.
pub(super) async fn claim(service: &Service<'_>, token: Token) -> Result<Claimed, Error> {
    let Service { member, config, .. } = service;
    let leadership = *member.raft.subscribe().borrow();
    if !leadership.ready {
        return Err(not_leader());
    }

    let evidence = evidence(service).await;
    let mut tenure = current_tenure(service).await?;
    let (predecessor, resumption) = match plan(service, &tenure, &evidence).await? {
        Plan::Continue { predecessor, resumption } => (predecessor, resumption),
        Plan::Leave { reason, supersedes } => {
            // To a leader that was deposed unawares, the claim of its successor looks foreign.
            if !member.is_confirmed_leader().await {
                return Err(not_leader());
            }
            tracing::warn!(left = tenure.timeline, reason, "the backup begins a new timeline");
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

    let predecessor = predecessor.unwrap_or_default();
    let claim = Claim {
        epoch: predecessor.epoch.saturating_add(1),
        token: token.id,
        lock_id: evidence.lock_id,
        beat: 0,
        period: fence::period(config.interval),
        time: now().as_microsecond(),
        is_released: false,
        is_encrypted: config.location.passphrase().is_some(),
        ages: predecessor.ages,
        supersedes: tenure.supersedes,
    };
    let fence = Fence::acquire(config.location.below(&tenure.timeline), claim).await?;
    Ok(Claimed { name: tenure.timeline, fence, resumption })
}

fn not_leader() -> Error {
    Error::Local("the cluster has not confirmed this member as the writer".to_owned())
}

async fn evidence(Service { member, .. }: &Service<'_>) -> Evidence {
    let home = member.home.clone();
    let tokens = member.tokens();
    let joined = member.monitor.joined();
    blocking(move || Evidence {
        tokens,
        joined,
        is_copied_directory: home.is_copy(),
        lock_id: home.lock_id(),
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
    new_tenure(service, blocking(move || home.origin()).await).await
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
        claim => claim?,
    };

    let owner = owner?;
    if owner.as_ref().is_some_and(|owner| !owner.is_same_cluster(&(service.member.owner)())) {
        return Ok(Plan::leave("the cluster was founded anew"));
    }
    if let Some(reason) = foreign_writer(&timeline, predecessor.as_ref(), evidence).await? {
        return Ok(Plan::leave(reason));
    }

    let catalog = listing::catalog(&timeline, Extent::Recent).await?;
    let Some(resumption) = resume::find(service, &timeline, &catalog).await? else {
        return Ok(Plan::leave("it has another history than this data directory"));
    };

    // A timeline is encrypted as a whole, so that the clear one can be removed.
    let is_clear =
        predecessor.as_ref().map_or_else(|| owner.is_some(), |claim| !claim.is_encrypted);
    if is_clear && timeline.passphrase().is_some() {
        let mut supersedes = tenure.supersedes.clone();
        let position = listing::position(&catalog, predecessor.as_ref());
        supersedes.extend(position.map(|position| (tenure.timeline.clone(), position)));
        let reason = "it is not encrypted, and stays readable until you remove it";
        return Ok(Plan::Leave { reason, supersedes });
    }
    Ok(Plan::Continue { predecessor: predecessor.map(Box::new), resumption })
}

/// Why the timeline belongs to another cluster, if it does. This may wait for some heartbeats.
async fn foreign_writer(
    timeline: &Location,
    claim: Option<&Claim>,
    evidence: &Evidence,
) -> Result<Option<&'static str>, Error> {
    match (evidence.judge(claim), claim) {
        (Verdict::Foreign(reason), _) => Ok(Some(reason)),
        (Verdict::OursIfSilent, Some(claim)) => {
            tracing::info!("checking that the backup's last writer has ended");
            let is_alive = fence::is_alive(timeline, claim).await?;
            Ok(is_alive.then_some("another copy of this cluster is writing it"))
        }
        _ => Ok(None),
    }
}
