//! `orchestrator snapshot ls`: the snapshots, the moments that can be restored, and the timelines.

use base::{size, table};
use bucket::{Listed, Location};
use flags::snapshots::SnapshotFlags;
use store::backup::Window;

use crate::backup::timelines::Timelines;
use crate::backup::{Ls, print, source};

pub(crate) async fn run(args: &Ls) -> anyhow::Result<()> {
    let data_dir = &args.data.data_dir;
    let places = SnapshotFlags::of_command(&args.places, data_dir)?.places;
    let dir = super::master::own_folder(&places, data_dir)?;
    let local = places.place_in(Location::folder(&dir), data_dir)?;
    let mut snapshots = backup_state::folder::list(&dir, local.reading_passphrase()?.as_ref())?;
    let mut timelines = vec![(local.url(), Timelines::read(&local).await?)];

    // The local ones are shown also when S3 fails.
    let in_s3 = async {
        if places.has_s3() {
            let bucket = places.place(data_dir)?;
            snapshots.extend(source::snapshots(&bucket.location).await?);
            timelines.push((bucket.url(), Timelines::read(&bucket).await?));
        }
        anyhow::Ok(())
    };
    let in_s3 = in_s3.await;

    snapshots.sort_by(|a, b| (a.created, &a.name).cmp(&(b.created, &b.name)));
    let mut text = snapshot_table(&snapshots) + &moment_table(&timelines);
    for (url, timelines) in timelines.iter().filter(|(_, it)| it.has_catalogs()) {
        text += &format!("\nClusters that have written to {url}:{}\n", timelines.describe());
        text.extend(
            timelines.unlisted.iter().map(|file| format!("  in no timeline: {}\n", file.name)),
        );
    }
    print(text.trim_end())?;
    in_s3
}

fn snapshot_table(all: &[Listed]) -> String {
    let mut rows = vec![["NAME", "CREATED", "SIZE", "LOCATION"].map(str::to_owned)];
    for Listed { name, created, size, location, .. } in all {
        rows.push([
            name.clone(),
            created.to_string(),
            size::decimal_whole(*size),
            location.clone(),
        ]);
    }
    table::render(rows)
}

/// The ranges of the continuous backup; empty without one.
fn moment_table(places: &[(String, Timelines)]) -> String {
    let mut rows = vec![["TIMELINE", "FROM", "TO", "REVISIONS", "LOCATION"].map(str::to_owned)];
    let mut warnings = String::new();
    for (url, timelines) in places {
        for changes in &timelines.changes {
            let name = timelines.owner_of(&changes.name).map_or(&changes.name, |it| &it.timeline);
            rows.extend(changes.windows.iter().map(|Window { first, last }| {
                let revisions = format!("{}-{}", first.revision, last.revision);
                [
                    name.clone(),
                    first.time.to_string(),
                    last.time.to_string(),
                    revisions,
                    url.clone(),
                ]
            }));
            warnings.extend(changes.problems.iter().map(|problem| format!("warning: {problem}\n")));
        }
    }
    if rows.len() == 1 { warnings } else { format!("\n{}{warnings}", table::render(rows)) }
}
