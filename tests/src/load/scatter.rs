//! Sustained writes to scattered keys, with compaction: what a put costs as the database grows.
//!
//! Each run starts one empty member and fills it. All values are random, so compression gains nothing.
//! The rate is that of the load. CPU and bytes also include a last compaction, and all that the server
//! does until it is quiet again.

use std::time::Duration;

use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request as Op;
use tokio::time::{Instant, interval_at};

use super::Contest;
use super::contest::rest;
use super::disturb::{Disturbance, ask};
use super::drive::{Request, Shape, Tally, Work, drive};
use super::endpoint::Endpoint;
use super::failure::Failure;
use super::job::{FILLERS, Setting, Stopwatch, block_on};
use super::members;
use super::meter::Subject;
use super::table::{Figures, Table};
use super::work::{FILLED, TXN, Template, blank, value};
use crate::server::{Program, Server};

const CLIENTS: usize = 16;
const CONNECTIONS: usize = 4;
const PUTS_PER_TXN: usize = 20;
const PUTS_PER_FILL: usize = 100;
const COMPACTION_INTERVAL: Duration = Duration::from_secs(20);

/// How long a fill may take.
const FILL_TIME: Duration = Duration::from_secs(3600);

/// Runs the load on each store in turns, and adds a row to `table`.
///
/// # Panics
/// When a server does not start.
pub fn compare(contest: Contest<'_>, table: &mut Table) {
    let row = format!("scatter among {} keys", contest.setting.keys);
    for _ in 0..contest.rounds {
        for side in contest.servers.sides(contest.baseline) {
            let Some(program) = &side.program else { continue };
            let figures = block_on(run(program, contest));
            table.report(&row, side.name, figures.map_err(|failure| failure.to_string()));
        }
    }
}

async fn run(program: &Program, contest: Contest<'_>) -> Result<Figures, Failure> {
    let (dir, flags) = (tempfile::tempdir_in(contest.dir)?, contest.servers.store_flags());
    let count = contest.servers.members.into();
    let servers = Server::start_cluster(program, dir.path(), count, &flags);
    let endpoint = members::endpoint(&servers)?;
    let pids = servers.iter().map(|server| server.process.pid()).collect();
    let subject = Subject { pids, dir: Some(dir.path().into()) };
    let Setting { keys, value_size, time } = contest.setting;

    let shape = Shape { connections: CONNECTIONS, time: FILL_TIME, ..FILLERS };
    let fill = |nth: usize| {
        let mut own = (nth as u64..keys).step_by(CONNECTIONS);
        Puts::new(value_size, move || own.by_ref().take(PUTS_PER_FILL).collect())
    };
    if drive(&endpoint, shape, fill).await?.units < keys {
        return Err(Failure::Late(format!("the keys are not filled in {FILL_TIME:?}")));
    }
    compact(&endpoint).await?;
    rest(&subject);

    let watch = Stopwatch::new(&subject);
    let shape = Shape { clients: CLIENTS, time, ..shape };
    let scatter = |_| Puts::new(value_size, move || distinct_keys(keys));
    let tally = with_compactions(&endpoint, drive(&endpoint, shape, scatter)).await?;

    let ended = Instant::now();
    compact(&endpoint).await?;
    let quiet = ended.elapsed() + rest(&subject);
    let note = format!("quiet {:.1} s after the load", quiet.as_secs_f64());
    Ok(Figures { note, ..watch.stop(&tally) })
}

async fn with_compactions(
    endpoint: &Endpoint,
    load: impl Future<Output = Result<Tally, Failure>>,
) -> Result<Tally, Failure> {
    let compactions = async {
        let mut due = interval_at(Instant::now() + COMPACTION_INTERVAL, COMPACTION_INTERVAL);
        loop {
            due.tick().await;
            if let Err(failure) = compact(endpoint).await {
                return failure;
            }
        }
    };
    tokio::select! {
        tally = load => tally,
        failure = compactions => Err(failure),
    }
}

/// Compacts all history, and returns when it is removed.
async fn compact(endpoint: &Endpoint) -> Result<(), Failure> {
    let channel = endpoint.channel().await?;
    // The newest revision may be compacted already.
    let put = pb::PutRequest { key: "probe".into(), ..Default::default() };
    pb::kv_client::KvClient::new(channel.clone()).put(put).await?;
    ask(channel, Disturbance::Compaction).await
}

/// The keys of one transaction, which must not put a key twice.
fn distinct_keys(keys: u64) -> Vec<u64> {
    let mut drawn: Vec<u64> = (0..PUTS_PER_TXN).map(|_| rand::random_range(0..keys)).collect();
    drawn.sort_unstable();
    drawn.dedup();
    drawn
}

/// Transactions that put random values.
struct Puts<F> {
    /// A transaction of one put. Protobuf reads several in a row as one.
    put: Template,
    /// The keys of the next transaction; none at the end.
    next_keys: F,
}

impl<F> Puts<F> {
    fn new(value_size: usize, next_keys: F) -> Self {
        let put =
            pb::PutRequest { key: blank(FILLED), value: value(value_size), ..Default::default() };
        let success = vec![pb::RequestOp { request: Some(Op::RequestPut(put)) }];
        let put = Template::new(&pb::TxnRequest { success, ..Default::default() });
        Self { put: put.with_random_values(value_size), next_keys }
    }
}

impl<F: FnMut() -> Vec<u64> + Send + 'static> Work for Puts<F> {
    fn next(&mut self, message: &mut Vec<u8>) -> Option<Request> {
        let keys = (self.next_keys)();
        for key in &keys {
            self.put.write(message, &[*key]);
        }
        (!keys.is_empty()).then_some(Request { path: TXN, tag: keys.len() as u64 })
    }

    fn answer(&mut self, puts: u64, _: &[u8]) -> u64 {
        puts
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    #[test]
    fn each_put_of_a_transaction_has_its_own_key_and_value() {
        let mut message = Vec::new();
        let request = Puts::new(64, || vec![7, 9]).next(&mut message).unwrap();
        let txn = pb::TxnRequest::decode(&message[..]).unwrap();
        let puts = txn.success.into_iter().map(|op| match op.request {
            Some(Op::RequestPut(put)) => put,
            other => panic!("{other:?}"),
        });
        let [first, second] = puts.collect::<Vec<_>>().try_into().unwrap();
        assert_eq!([first.key, second.key], ["load/000000000007", "load/000000000009"]);
        assert_eq!((request.tag, first.value.len()), (2, 64));
        assert_ne!(first.value, second.value);
    }
}
