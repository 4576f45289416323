//! `history`: who changed which fields of an object when, or of all objects of a namespace.
//!
//! The server compares the versions, and masks the values of Secrets; `report` makes text of that.

mod report;

use std::cmp::Reverse;
use std::process::ExitCode;

use anyhow::{Context as _, Result, bail};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde_json::{Value, json};
use user_client::rewind::{Contents, HISTORY, Scope, Versions, Window};
use user_client::{Client, Discovery, JSON, Options, to_yaml, with_query};

use crate::get::moment::Moment;
use crate::print::{self, items, text};
use crate::select::{self, Target};

const EXAMPLES: &str = "\
Examples:
  orchestrator history deploy/web
  orchestrator history pod/web-0 --status       # also of a pod that is gone
  orchestrator history cm settings --since 15m -o yaml
  orchestrator history -n shop --since 10m      # of the whole namespace
  orchestrator history --release shop -n shop

The newest change comes first. `orchestrator get --at TIME` shows the whole object as it was.
An object that was both created and deleted within the time appears only if you name it.";

/// Show who changed which fields when: of an object, also a deleted one, or of a namespace
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// The object, e.g. deploy/web, or its kind alone [default: all objects of the namespace]
    #[arg(value_name = "KIND/NAME")]
    object: Option<String>,
    /// The name, after a kind alone
    name: Option<String>,
    /// Only the objects of this Helm release
    #[arg(long, value_name = "NAME", conflicts_with = "object")]
    release: Option<String>,
    /// Also show what the cluster's components write: the status, and in a namespace the objects
    /// that have a controller
    #[arg(long)]
    status: bool,
    /// Only changes since then, e.g. 10m, 15:04 or 2026-01-02T15:04:05Z
    #[arg(long, value_name = "TIME", value_parser = Moment::parse)]
    since: Option<Moment>,
    /// At most so many changes; 0 for all
    #[arg(long, value_name = "N", default_value_t = 50)]
    limit: usize,
    /// Print the changes as data
    #[arg(short, long, value_name = "FORMAT")]
    output: Option<Format>,
    #[command(flatten)]
    connection: Options,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum Format {
    Json,
    Yaml,
}

/// The changes that were asked for, newest first.
#[derive(Debug, Default)]
struct Changes {
    items: Vec<Value>,
    /// The limit has left older ones out.
    is_cut: bool,
    /// They reach back to the creation of the one object.
    is_complete: bool,
}

impl Args {
    pub(crate) async fn run(self) -> Result<ExitCode> {
        let named = match (&self.object, &self.name) {
            (None, _) => None,
            (Some(kind), Some(name)) if !kind.contains('/') => Some((kind.as_str(), name.as_str())),
            (Some(both), None) if both.contains('/') => Some(select::split(both)?),
            _ => bail!("name one object, as in `orchestrator history deploy/web`, or none"),
        };
        let client = Client::connect(&self.connection).await?;
        let discovery = Discovery::fetch(&client).await?;
        let Window { now, oldest } = Window::fetch(&client).await?;
        let zone = TimeZone::system();
        let since = self.since.map(|since| since.seen_from(now, zone.clone())).transpose();
        let since = since.context("--since is out of range")?;
        let changes = match named {
            Some((word, name)) => {
                let target = Target::named(discovery.find(word)?, client.namespace(), name)?;
                self.fetch(&client, &target.path(), since).await?
            }
            None => {
                let since = since.map_or(oldest, |since| since.clamp(oldest.min(now), now));
                self.fetch_namespace(&client, &discovery, since).await?
            }
        };
        let data = || json!({"items": changes.items, "complete": changes.is_complete});
        match self.output {
            Some(Format::Json) => print::data(&print::json(&data()))?,
            Some(Format::Yaml) => print::data(&to_yaml(&data()))?,
            None => {
                for item in &changes.items {
                    print::data(&report::item(item, &zone))?;
                }
                if let Some(note) = self.note(&changes, since, oldest, &zone) {
                    print::note(&note);
                }
            }
        }
        Ok(ExitCode::SUCCESS)
    }

    /// The changes of every object that differs from what it was, merged by revision.
    async fn fetch_namespace(
        &self,
        client: &Client,
        discovery: &Discovery,
        since: Timestamp,
    ) -> Result<Changes> {
        let contents = Contents::read(client, discovery, client.namespace(), since).await?;
        contents.omissions().inspect(|text| print::note(text));
        let scope = self.release.clone().map_or(Scope::Namespace, Scope::Release);
        let is_wanted = |versions: &&Versions| {
            let mut both = versions.past.iter().chain(&versions.live);
            both.any(|object| scope.matches(client.namespace(), object))
                && versions.was_written()
                && (self.status || !versions.has_controller())
        };
        let mut all = Changes::default();
        for versions in contents.objects.iter().filter(is_wanted) {
            let own = self.fetch(client, &versions.path(), Some(since)).await?;
            all.is_cut |= own.is_cut;
            all.items.extend(own.items.into_iter().map(|mut item| {
                item["object"] = versions.name().into();
                item
            }));
        }
        all.items.sort_by_key(|item| Reverse(text(&item["resourceVersion"]).parse::<i64>().ok()));
        if self.limit > 0 && all.items.len() > self.limit {
            all.items.truncate(self.limit);
            all.is_cut = true;
        }
        Ok(all)
    }

    /// Reads pages up to the limit. Of an object that changes often, a page may be empty.
    async fn fetch(
        &self,
        client: &Client,
        path: &str,
        since: Option<Timestamp>,
    ) -> Result<Changes> {
        let since = since.map(|since| since.to_string()).unwrap_or_default();
        let path = format!("{HISTORY}{path}");
        let status = self.status.to_string();
        let mut found: Vec<Value> = Vec::new();
        let mut token = String::new();
        loop {
            // One more than the limit tells whether any are left out.
            let left =
                if self.limit == 0 { 0 } else { (self.limit - found.len()).saturating_add(1) };
            let limit = left.min(10_000).to_string();
            let query = [
                ("limit", &*limit),
                ("status", &status),
                ("sinceTime", &since),
                ("continue", &token),
            ];
            let page = client.get(&with_query(&path, &query), JSON).await?;
            found.extend_from_slice(items(&page["items"]));
            text(&page["continue"]).clone_into(&mut token);
            let is_cut = self.limit > 0 && found.len() > self.limit;
            if is_cut {
                found.truncate(self.limit);
            }
            if is_cut || token.is_empty() {
                let is_complete = found.last().is_some_and(|last| last["type"] == "ADDED");
                return Ok(Changes { items: found, is_cut, is_complete });
            }
        }
    }

    /// Why the report ends where it does, unless that is plain.
    fn note(
        &self,
        changes: &Changes,
        since: Option<Timestamp>,
        oldest: Timestamp,
        zone: &TimeZone,
    ) -> Option<String> {
        let start = report::time(since.map_or(oldest, |since| since.max(oldest)), zone);
        if changes.is_cut {
            Some("There are older changes; --limit 0 shows all.".to_owned())
        } else if changes.items.is_empty() {
            let hint = if self.status { "" } else { " Add --status to see changes of the status." };
            Some(format!("No changes since {start}.{hint}"))
        } else {
            let is_short = !changes.is_complete && since.is_none_or(|since| since < oldest);
            is_short.then(|| format!("The cluster's history begins at {start}."))
        }
    }
}
