//! The jobs that kill a member or depose it, and measure what clients see meanwhile.

use std::time::{Duration, Instant};

use super::client::{Client, KeyLoad};
use super::contest::Contestant;
use super::drive::{Shape, Tally};
use super::endpoint::Endpoint;
use super::failure::Failure;
use super::job::{Job, Outage, Setting, Stopwatch};
use super::link::{Came, Link};
use super::members;
use super::meter::Reading;
use super::table::Figures;
use super::work::{Keys, KvRequest, RANGE};

/// How long a server rests before it is killed when "idle".
const REST: Duration = Duration::from_secs(8);

/// Runs one of them. Each row has a suffix to the job's name.
///
/// # Errors
/// When the servers do not recover, or are too few to lose one.
pub async fn run(
    job: &Job,
    outage: Outage,
    contestant: &mut Contestant,
    setting: Setting,
) -> Result<Vec<(&'static str, Figures)>, Failure> {
    let figures = match outage {
        Outage::Follower => return follower(job, contestant, setting, Client::Light).await,
        Outage::Boot { loaded } => boot(contestant, loaded, setting).await?,
        Outage::Failover { times } => Figures::of(&contestant.members(3)?.fail_over(times).await?),
        Outage::Transfer { times } => Figures::of(&contestant.members(2)?.transfer(times).await?),
    };
    // These are single events, not so many per second.
    Ok(vec![("", Figures { rate: 0.0, ..figures })])
}

/// Puts while a follower is down, and then while it catches up.
pub(super) async fn follower(
    job: &Job,
    contestant: &mut Contestant,
    setting: Setting,
    client: Client,
) -> Result<Vec<(&'static str, Figures)>, Failure> {
    let servers = &mut contestant.members(3)?.servers;
    let (leader, follower) =
        (members::endpoint(&servers[..1])?, members::endpoint(&servers[1..2])?);
    let load = KeyLoad::new(KvRequest::Put, job.shape(setting), setting);

    servers[1].process.kill();
    let subject = contestant.subject();
    let down = async {
        let watch = Stopwatch::new(&subject);
        let tally = client.drive(&leader, load, || ()).await?;
        Ok::<_, Failure>(watch.stop_when_quiet(&tally))
    };
    let down = down.await;

    contestant.members(3)?.servers[1].start_again();
    let subject = contestant.subject();
    let (begin, watch) = (Instant::now(), Stopwatch::new(&subject));
    let caught_up = async { first_answer(&follower, begin).await.map(|()| begin.elapsed()) };
    // CPU and bytes include all of the catching up, also where it outlasts the puts.
    let (tally, took) = tokio::try_join!(client.drive(&leader, load, || ()), caught_up)?;
    let note = format!("has caught up after {:.1} s", took.as_secs_f64());
    let figures = Figures { note, ..watch.stop_when_quiet(&tally) };
    Ok(vec![("is down", down?), ("catches up", figures)])
}

/// Kills every member and times their return.
async fn boot(
    contestant: &mut Contestant,
    loaded: bool,
    setting: Setting,
) -> Result<Figures, Failure> {
    let servers = &mut contestant.members(1)?.servers;
    let endpoint = members::endpoint(&servers[..1])?;
    let shape = Shape { clients: 64, connections: 8, time: REST, count: u64::MAX, rate: None };
    let puts = Client::Light.drive(&endpoint, KeyLoad::new(KvRequest::Put, shape, setting), || ());
    let kill = async {
        tokio::time::sleep(if loaded { setting.time.min(REST / 2) } else { REST }).await;
        servers.iter_mut().for_each(|server| server.process.kill());
    };
    tokio::select! {
        () = kill => {}
        Err(failure) = puts, if loaded => return Err(failure),
    }
    let begin = Instant::now();
    servers.iter_mut().for_each(|server| server.start_again());
    first_answer(&endpoint, begin).await?;
    let mut tally = Tally::new();
    tally.record(begin.elapsed());
    let subject = contestant.subject();
    let figures = Stopwatch { before: Reading::newborn(&subject), subject }.stop(&tally);
    // The next job is not to pay for these puts.
    contestant.members(1)?.settle().await?;
    contestant.rest();
    Ok(Figures { note: "first linearizable answer".to_owned(), ..figures })
}

async fn first_answer(endpoint: &Endpoint, begin: Instant) -> Result<(), Failure> {
    const PATIENCE: Duration = Duration::from_secs(60);
    let mut message = Vec::new();
    let mut gets = Keys::new(KvRequest::Get { serializable: false }, 1, 0, 0, 1);
    super::drive::Work::next(&mut gets, &mut message);
    while begin.elapsed() < PATIENCE {
        if let Ok(mut link) = Link::connect(endpoint).await {
            link.calls().open(0, RANGE, &message, true, begin);
            let mut answered = false;
            let turn = async {
                while link.calls().live() > 0 {
                    link.turn(|_, _, came| answered |= matches!(came, Came::Message(_))).await?;
                }
                Ok::<_, Failure>(())
            };
            if tokio::time::timeout(PATIENCE, turn).await.is_ok_and(|ended| ended.is_ok())
                && answered
            {
                return Ok(());
            }
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    Err(Failure::Late("no answer a minute after the start".to_owned()))
}
