//! What runs where, for `federation status`.

use std::collections::{BTreeMap, BTreeSet};

use crate::member::Member;
use crate::names::{CLUSTER_PROFILE, SYSTEM_NAMESPACE, WORK, member_namespace};
use crate::work::model::{Kept, Phase, Work};
use crate::{Api, Error};
use api::Object;

/// A table, and the lines below it.
pub(crate) struct Overview<const COLUMNS: usize> {
    pub(crate) rows: Vec<[String; COLUMNS]>,
    pub(crate) notes: BTreeSet<String>,
}

/// A row for each placed object: its namespace, `deployment/web`, and `eu 6/6, us Conflict`.
pub(crate) async fn overview(hub: &Api) -> Result<Overview<3>, Error> {
    let mut notes = BTreeSet::new();
    let mut rows: BTreeMap<_, Vec<String>> = BTreeMap::new();
    for profile in hub.list(&CLUSTER_PROFILE.list_path(Some(SYSTEM_NAMESPACE))).await? {
        let Some(member) = Member::of(&profile) else { continue };
        let mut add = |work: Object| {
            let Some(work) = Work::of(&work) else { return };
            notes.extend(work.kept().map(Kept::legend));
            let copies = rows.entry((work.spec.object.clone(), work.spec.kind.to_lowercase()));
            copies.or_default().push(describe(&member, &work));
        };
        hub.list_each(&WORK.list_path(Some(&member_namespace(&member.name))), &mut add).await?;
    }
    let rows = rows.into_iter().map(|((id, kind), copies)| {
        [id.namespace, format!("{kind}/{}", id.name), copies.join(", ")]
    });
    Ok(Overview { rows: rows.collect(), notes })
}

fn describe(member: &Member, work: &Work) -> String {
    let name = &member.name;
    let state = match (work.phase(), work.report.available_replicas.zip(work.report.replicas)) {
        _ if member.unhealthy_since.is_some() => format!("{name} Unknown"),
        (Phase::Ready | Phase::Progressing, Some((available, all))) => {
            format!("{name} {available}/{all}")
        }
        (Phase::Ready | Phase::Kept, None) => name.clone(),
        (phase, _) => format!("{name} {phase:?}"),
    };
    match work.kept() {
        Some(why) => format!("{state} (kept: {why:?})"),
        None => state,
    }
}
