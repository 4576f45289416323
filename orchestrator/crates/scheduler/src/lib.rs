//! Gives every pod a node.
//!
//! ```text
//!  caches of pods and nodes ──changes──▶ snapshot (what is free) and pending (who waits)
//!                                             │ decide: one pod, all nodes, no I/O
//!                            ┌────────────────┴───────────────┐
//!                 bind, many in flight             explain: condition and event
//! ```
//!
//! A decided pod is counted on its node at once, by assumption, so that the next decision need not
//! wait for the store. If the bind fails the assumption is taken back; if it succeeds the cache soon
//! says the same. The bind itself is a compare-and-swap (a pod is bound once), so a wrong picture
//! costs a retry and never a pod in two places.
//!
//! A pod that fits nowhere may [preempt](preemption) others; one whose claims wait for their first
//! consumer has its [volumes] bound first. Either way it is decided again when that is done.

pub mod decide;
pub mod pending;
pub mod snapshot;
mod state;
mod affinity;
mod spread;
mod volumes;
mod preemption;
#[cfg(test)]
mod tests;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures_util::FutureExt as _;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use self::decide::Waiting;
use self::pending::Change as Help;
use self::state::{Act, State, mirror, wants_node};
use self::volumes::Binding;
use api::Object;
use api::kinds::storage::SELECTED_NODE;
use api::kinds::{PERSISTENT_VOLUME, POD};
use client::condition::{Condition, set_pod_condition};
use client::view::{ObjectRef, Pod, Typed};
use client::{Api, Cache, Change, Context, Error, Severity};
use registry::Part;

/// Binds and explanations on their way to the store.
const IN_FLIGHT_MAX: usize = 256;
const UNSCHEDULABLE: &str = "Unschedulable";

/// Runs the scheduler until the context's token ends.
#[tasks::boxed]
pub async fn run(context: Context) -> Result<(), Error> {
    let scheduler = Scheduler::new(&context.separate());
    context.lead("scheduler", |term| Box::pin(scheduler.work(term))).await
}

struct Scheduler {
    api: Api,
    pods: Cache<Pod>,
    state: Arc<Mutex<State>>,
    woken: Arc<Notify>,
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    // A panic inside is a bug that the log shows; the tables themselves are changed step by step
    // and are corrected by the next change of the same pod or node.
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Scheduler {
    /// Follows the caches from now on: a scheduler that does not lead yet is warm when it does.
    fn new(context: &Context) -> Self {
        let scheduler = Self {
            api: context.api("kube-scheduler"),
            pods: context.caches.get(),
            state: Arc::default(),
            woken: Arc::default(),
        };
        scheduler.follow(State::node_changed);
        scheduler.follow(State::pod_changed);
        scheduler.follow(State::namespace_changed);
        scheduler.follow(|state, change, _| mirror(&mut state.snapshot.budgets, change));
        scheduler.follow(|state, change, now| {
            state.storage_changed(|all| &mut all.storage.claims, change, now)
        });
        scheduler.follow(|state, change, now| {
            state.storage_changed(|all| &mut all.storage.volumes, change, now)
        });
        scheduler.follow(|state, change, now| {
            state.storage_changed(|all| &mut all.storage.classes, change, now)
        });
        scheduler
    }

    fn follow<T: Typed>(&self, apply: fn(&mut State, &Change<'_, T>, std::time::Instant)) {
        let (state, woken) = (Arc::clone(&self.state), Arc::clone(&self.woken));
        self.api.context().caches.get::<T>().subscribe(move |change| {
            apply(&mut lock(&state), change, Instant::now().into_std());
            woken.notify_one();
        });
    }

    async fn work(&self, stop: CancellationToken) -> Result<(), Error> {
        if stop.run_until_cancelled(self.api.context().caches.synced()).await.is_none() {
            return Ok(());
        }
        self.recover();
        let mut acts = FuturesUnordered::new();
        loop {
            while acts.len() < IN_FLIGHT_MAX {
                let Some((act, pod)) = self.next_act() else { break };
                acts.push(self.act(act, pod));
                // Starts it, and takes leave of those that are done.
                while let Some(Some(())) = acts.next().now_or_never() {}
                tokio::task::yield_now().await;
            }
            let wake = lock(&self.state).pending.wake_at().filter(|_| acts.len() < IN_FLIGHT_MAX);
            let alarm = async {
                match wake {
                    Some(at) => tokio::time::sleep_until(at.into()).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = stop.cancelled() => return Ok(()),
                () = self.woken.notified() => {}
                () = alarm => {}
                Some(()) = acts.next(), if !acts.is_empty() => {}
            }
        }
    }

    /// Takes back what an earlier term of leadership assumed and did not finish.
    fn recover(&self) {
        let mut state = lock(&self.state);
        // These may wait for victims or volumes whose writes were given up.
        state.pending.wake(Help::Nodes, Instant::now().into_std());
        for key in state.pending.recover() {
            if let Some(pod) = self.pods.get(&key).filter(|pod| pod.node.is_empty()) {
                state.snapshot.remove_pod(&pod.meta.uid);
            }
        }
    }

    /// Decides the next pod.
    fn next_act(&self) -> Option<(Act, Arc<Pod>)> {
        let now = Instant::now().into_std();
        let mut state = lock(&self.state);
        let state = &mut *state;
        loop {
            let key = state.pending.pop(now)?;
            let Some(pod) = self.pods.get(&key).filter(|pod| wants_node(pod)) else {
                state.pending.remove(&key);
                continue;
            };
            return Some((state.schedule(&pod, now), pod));
        }
    }

    async fn act(&self, act: Act, pod: Arc<Pod>) {
        let prepared = match act {
            Act::Bind(node) => return self.bind(&pod, &node).await,
            // It has said so since its creation.
            Act::Explain(_, Waiting::Gated) => return,
            Act::Explain(message, _) => {
                return self.explain(&pod, UNSCHEDULABLE, message, "").await;
            }
            Act::BindVolumes(node, bindings) => {
                let bound = Box::pin(self.bind_volumes(&node, &bindings)).await;
                if let Err(error) = &bound {
                    self.refused(&pod, r#"PreBind plugin "VolumeBinding""#, error).await;
                }
                bound
            }
            Act::Preempt { node, victims, why } => {
                let how = match victims.len() {
                    0 => "not eligible due to a terminating pod on the nominated node.".to_owned(),
                    count => format!(
                        "found a potential placement for pod on node {node}, preempting {count} \
                         victims"
                    ),
                };
                self.explain(&pod, UNSCHEDULABLE, format!("{why} preemption: {how}"), &node).await;
                Box::pin(self.preempt(&pod, &node, &victims)).await
            }
        };
        if let Err(error) = prepared {
            logging::debug!(pod = %pod.meta.key(), %error, "its node is not prepared");
            lock(&self.state).pending.wake(Help::Nodes, Instant::now().into_std());
        }
    }

    /// Reserves volumes, or asks for new ones; the volume controller completes the bindings.
    async fn bind_volumes(&self, node: &str, bindings: &[Binding]) -> Result<(), Error> {
        for (claim, volume) in bindings {
            if let Some(volume) = volume {
                self.api
                    .modify(&PERSISTENT_VOLUME, volume, Part::Main, |stored| claim.take(stored))
                    .await?;
            } else if claim.selected_node().is_none() {
                self.api
                    .update(&**claim, Part::Main, |stored| {
                        stored.set_annotation(SELECTED_NODE, node)
                    })
                    .await?;
            }
        }
        Ok(())
    }

    async fn preempt(&self, pod: &Pod, node: &str, victims: &[Arc<Pod>]) -> Result<(), Error> {
        let why = Condition {
            kind: "DisruptionTarget",
            status: "True",
            reason: preemption::REASON,
            message: "default-scheduler: preempting to accommodate a higher priority pod",
        };
        for victim in victims.iter().filter(|victim| !victim.meta.is_deleting()) {
            self.api.disrupt(victim, why, None).await?;
            let message = format!("Preempted by pod {} on node {node}", pod.meta.uid);
            self.api.report(&ObjectRef::to(&**victim), Severity::Normal, "Preempted", message);
        }
        Ok(())
    }

    async fn bind(&self, pod: &Pod, node: &str) {
        let key = pod.meta.key();
        // A bound pod leaves the queue when the cache shows it: by now its name may be another's.
        let Err(error) = self.api.bind(&key, &pod.meta.uid, node).await else {
            let message = format!("Successfully assigned {key} to {node}");
            return self.api.report(&ObjectRef::to(pod), Severity::Normal, "Scheduled", message);
        };
        logging::debug!(pod = %key, node, %error, "not bound");
        self.refused(pod, r#"Bind plugin "DefaultBinder""#, &error).await;
        let (mut state, now) = (lock(&self.state), Instant::now().into_std());
        match self.pods.get(&key).filter(|seen| seen.meta.uid == pod.meta.uid) {
            // It is bound after all, by a write whose answer was lost or by somebody else.
            Some(seen) if !seen.node.is_empty() && !seen.is_terminal() => {
                state.snapshot.place(&seen, &seen.node)
            }
            _ => _ = state.snapshot.remove_pod(&pod.meta.uid),
        }
        state.pending.failed(&key, now);
        state.pending.wake(Help::Room, now);
        self.woken.notify_one();
    }

    /// Tells of a write that failed for another reason than a lost race.
    async fn refused(&self, pod: &Pod, step: &str, error: &Error) {
        if !error.is_routine() {
            Box::pin(self.explain(pod, "SchedulerError", format!("running {step}: {error}"), ""))
                .await;
        }
    }

    /// Says on the pod and in an event why it waits, and on which node if room is being made for it.
    async fn explain(&self, pod: &Pod, reason: &str, message: String, nominated: &str) {
        let says_so = pod.condition("PodScheduled").is_some_and(|one| {
            one.status == "False" && one.reason == reason && one.message == message
        });
        self.api.report(
            &ObjectRef::to(pod),
            Severity::Warning,
            "FailedScheduling",
            message.clone(),
        );
        if says_so && pod.nominated == nominated {
            return;
        }
        let now = self.api.now();
        let what = Condition { kind: "PodScheduled", status: "False", reason, message: &message };
        let change = |object: &mut Object| {
            if object.uid() == pod.meta.uid
                && object.text("/spec/nodeName").is_none_or(str::is_empty)
            {
                set_pod_condition(object, what, now);
                match nominated {
                    "" => _ = object.remove("/status/nominatedNodeName"),
                    node => object.set("/status/nominatedNodeName", node),
                }
            }
            Ok(())
        };
        let key = pod.meta.key();
        let written = self.api.modify(&POD, &key, Part::Status, change).await;
        if let Err(error) = written {
            logging::debug!(pod = %key, %error, "the reason for waiting is not written");
        }
    }
}
