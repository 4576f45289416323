//! `store move check`: names what would stop the take-over.
//!
//! It has no rules of its own for flags, certificates and data: it calls the functions with which a
//! start refuses them, and makes a [`rehearsal`] of the conversion.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Write as _},
    time::Duration,
};

use base::size;
use store_config::{Config, Url};
use store_engine::logging::in_full;
use store_etcd_files::EtcdLog;
use store_server::{auth::Gate, rpc::Dialer, tls::Tls};

use super::{
    ETCD_DATABASE, Etcd,
    ahead::{enter_as_owner, find_database, read_etcd, wal_dir},
    etcd::is_locked,
    flags::Parsed,
    rehearsal::{self, Rehearsed},
};
use crate::offline::{Context, Failure};

const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) fn run(parsed: Parsed, context: &Context) -> Result<(), Failure> {
    let mut obstacles = parsed.refusals;
    if let Some(config) = &parsed.config {
        obstacles.extend(Gate::new(&config.auth, false).err().map(|error| in_full(&error)));
        obstacles.extend(Tls::errors(config).iter().map(|error| in_full(error)));
        if let Err(failure) = check_data(config, context, &mut obstacles) {
            obstacles.push(failure.text);
        }
    } else {
        Context::report("certificates and data are not checked: their paths are unknown");
    }

    for warning in &parsed.warnings {
        writeln!(io::stdout(), "warning: {warning}")?;
    }
    let mut printed = BTreeSet::new();
    for obstacle in obstacles.iter().filter(|obstacle| printed.insert(*obstacle)) {
        writeln!(io::stdout(), "obstacle: {obstacle}")?;
    }
    if !obstacles.is_empty() {
        return Err(Failure::new("this member cannot be taken over as it is"));
    }
    Ok(writeln!(io::stdout(), "nothing stops the take-over of this member")?)
}

/// An error is an obstacle behind which nothing can be checked.
fn check_data(
    config: &Config,
    context: &Context,
    obstacles: &mut Vec<String>,
) -> Result<(), Failure> {
    let live = config.disk.data_dir.join(ETCD_DATABASE);
    let path = match find_database(config) {
        Err(failure) if live.is_file() => {
            obstacles.push(failure.text);
            live
        }
        found => found?,
    };
    let etcd = read_etcd(config, &path).inspect_err(|_| {
        // The log may be damaged, too.
        let log = EtcdLog::read(&wal_dir(config), u64::MAX);
        obstacles.extend(log.err().map(|error| in_full(&error)));
    })?;

    writeln!(io::stdout(), "member {:x} of cluster {:x}", etcd.log.member, etcd.log.cluster)?;
    obstacles.extend(etcd.obstacles().iter().map(ToString::to_string));
    if is_locked(&path) {
        obstacles.extend(silent_members(config, &etcd.other_members())?);
    }

    enter_as_owner(&config.disk.data_dir.join("member"))?;
    let rehearsed = rehearsal::run(&etcd, context)?;
    if let Some(quota) = config.disk.quota_bytes.filter(|quota| rehearsed.quota_used >= *quota) {
        let [used, quota] = [rehearsed.quota_used, quota].map(size::decimal);
        obstacles.push(format!(
            "the data count {used}, and the quota is {quota}: raise --quota-backend-bytes, or compact"
        ));
    }
    print_forecast(config, &etcd, &rehearsed)
}

fn print_forecast(config: &Config, etcd: &Etcd, rehearsed: &Rehearsed) -> Result<(), Failure> {
    let Rehearsed { versions, quota_used, file_bytes, took } = rehearsed;
    let [used, files] = [*quota_used, *file_bytes].map(size::decimal);
    let elections = if etcd.members.voters.len() > 1 { 2 } else { 0 };
    let prepared = 1 + (config.raft.election_timeout * elections).as_secs();
    let pause = match took.as_secs() {
        0 => format!("{prepared} s"),
        more => {
            format!("{} s, or {prepared} s with `store move prepare --follow`", prepared + more)
        }
    };
    Ok(writeln!(
        io::stdout(),
        "{versions} versions, {used} towards the quota, {files} of new files\n\
         pause once etcd has stopped: about {pause}"
    )?)
}

/// An obstacle for each other member that cannot be reached as the store will call it.
fn silent_members(
    config: &Config,
    peers: &BTreeMap<u64, Vec<String>>,
) -> Result<Vec<String>, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let dialer = Dialer::new(config);
    let mut obstacles = Vec::new();
    for (id, urls) in peers {
        let mut parsed = urls.iter().filter_map(|url| Url::parse(url).ok());
        if !parsed.any(|url| runtime.block_on(dialer.is_etcd(&url, PROBE_TIMEOUT))) {
            obstacles.push(format!(
                "member {id:x} does not answer at {}, and the move waits for all members: \
                 start it, remove it, or check the peer certificates",
                urls.join(",")
            ));
        }
    }
    Ok(obstacles)
}
