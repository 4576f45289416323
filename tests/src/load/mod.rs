//! Loads on any etcd endpoint, and comparisons of servers under them.
//!
//! - [`wire`], [`link`]: a client that costs a fraction of a general one; [`endpoint`] is where it
//!   connects to, [`explain`] asks again what it was refused.
//! - [`drive`]: closed and open loops; [`work`]: requests written from templates.
//! - [`client`], `go`: the same requests through etcd's official Go client.
//! - [`fan`], [`keepalive`], [`kube`], [`disturb`]: loads with a shape of their own.
//! - [`job`], [`list`]: one measurement, and all of them.
//! - [`members`], [`outage`]: a cluster, and the jobs that kill its members.
//! - [`large`]: the upkeep of a large database; [`scatter`]: sustained writes to one.
//! - [`contest`], [`meter`], [`table`]: who is compared, what they used, what is printed.
//! - [`limit`]: the server that stores nothing; `limit_log`: its file and its followers.
//! - [`api_limit`]: the API server that answers with constant bytes.

pub mod wire;
pub mod link;
pub mod endpoint;
pub mod failure;
pub mod explain;
pub mod drive;
pub mod work;
pub mod client;
mod go;
pub mod fan;
pub mod keepalive;
pub mod kube;
pub mod disturb;
pub mod meter;
pub mod job;
pub mod members;
pub mod outage;
pub mod large;
pub mod scatter;
pub mod list;
pub mod contest;
pub mod table;
pub mod limit;
mod limit_log;
pub mod api_limit;

use std::path::Path;

use client::Client;
use contest::{Contestant, Servers};
use job::{Job, Kind, Method, Outage, Setting, Target};
use table::{Figures, Table};

/// Runs jobs on servers of its own, alternately, and tells of each row as it comes.
///
/// # Panics
/// When a server does not start.
pub fn compare(
    jobs: &[Job],
    servers: &Servers,
    rounds: usize,
    setting: Setting,
    dir: &Path,
) -> Table {
    let jobs: Vec<_> = jobs.iter().map(|job| (job, Client::Light)).collect();
    compare_with(&jobs, servers, rounds, setting, dir)
}

/// [`compare`], with a client for each job.
///
/// # Panics
/// When a server does not start.
pub fn compare_with(
    jobs: &[(&Job, Client)],
    servers: &Servers,
    rounds: usize,
    setting: Setting,
    dir: &Path,
) -> Table {
    let mut table = Table::default();
    Contest { servers, baseline: None, rounds, setting, dir }.run(jobs, &mut table);
    table
}

/// Who is compared, how often, and where.
#[derive(Clone, Copy)]
pub struct Contest<'a> {
    /// This build's store and its peers.
    pub servers: &'a Servers,
    /// The `store` of an earlier release.
    pub baseline: Option<&'a Path>,
    /// Runs of each job on each server.
    pub rounds: usize,
    /// The size of the jobs.
    pub setting: Setting,
    /// The folder for the servers' data.
    pub dir: &'a Path,
}

impl Contest<'_> {
    /// Starts the servers, runs the jobs on them in turns, and adds the figures to `table`.
    ///
    /// # Panics
    /// When a server does not start.
    pub fn run(self, jobs: &[(&Job, Client)], table: &mut Table) {
        let Self { servers, baseline, rounds, setting, dir } = self;
        let start = |side| Contestant::start_side(side, servers, dir, setting.value_size);
        let mut contestants: Vec<_> = servers.sides(baseline).into_iter().map(start).collect();
        contestants.iter().for_each(Contestant::freeze);
        for &(job, client) in jobs {
            let rounds = if matches!(job.kind, Kind::Fill | Kind::Sustained) { 1 } else { rounds };
            for _ in 0..rounds {
                for contestant in
                    contestants.iter_mut().filter(|one| job.suits(one.who, servers.members))
                {
                    contestant.thaw();
                    for (name, outcome) in one(job, client, contestant, setting) {
                        table.report(&name, contestant.name, outcome);
                    }
                    contestant.freeze();
                }
            }
        }
    }
}

/// A run with fewer keys is a smoke test, and does not wait for servers to become quiet.
const RESTED_KEYS_MIN: u64 = 100_000;

/// One job on one contestant: a row, or several.
fn one(
    job: &Job,
    client: Client,
    contestant: &mut Contestant,
    setting: Setting,
) -> Vec<(String, Result<Figures, String>)> {
    let rows = async {
        let endpoint = contestant.endpoint(job.route).await?;
        let target = Target { endpoint, subject: contestant.subject() };
        let method = Method {
            client,
            waits_until_quiet: contestant.who != contest::Who::Limit
                && setting.keys >= RESTED_KEYS_MIN,
        };
        match job.kind {
            Kind::Outage(Outage::Follower) => {
                outage::follower(job, contestant, setting, client).await
            }
            Kind::Outage(outage) => outage::run(job, outage, contestant, setting).await,
            _ => job::run_with(job, &target, setting, &method).await,
        }
    };
    match job::block_on(rows) {
        Err(failure) => vec![(client.row(job, ""), Err(failure.to_string()))],
        Ok(rows) => rows
            .into_iter()
            .map(|(suffix, figures)| (client.row(job, suffix), Ok(figures)))
            .collect(),
    }
}
