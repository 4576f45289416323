//! What to do next for one pod: a pure function of what is wished, what is, and what time it is.
//!
//! The worker calls [`plan`] whenever something changed or the plan's own wake-up time came, does
//! what it says, and asks again. Nothing here is told *what* changed; the plan only compares. What
//! must be remembered between calls (when a signal was sent, how long a crashing container has to
//! wait) is in [`Memory`], which a new kubelet starts empty: the containers' own history is the
//! shim's, and that survives.
//!
//! ```text
//! init containers, one after the other ──▶ main containers ──▶ all over: sidecars stop, too
//!          └ a sidecar: the next one begins once it is up; it runs on, and is restarted
//! ```
//!
//! Init containers run again in every new sandbox. Restarts: the first after an exit is immediate,
//! then 10 s, 20 s, 40 s … at most 5 min between an exit and the next start; a run of 10 min clears
//! the slate. How containers stop is in `stop`.

mod memory;

use std::collections::{BTreeMap, BTreeSet};

pub use self::memory::{Crash, FAILED_MOUNT, Failure, Memory, Wait};
use super::wish::{Next, Wanted, Wish};
use shim::{ContainerPhase, ContainerState, State};

const BACKOFF_FIRST_MS: i64 = 10_000;
const BACKOFF_MAX_MS: i64 = 300_000;
const BACKOFF_RESET_MS: i64 = 600_000;

/// What is, beside the containers.
#[derive(Debug, Clone, Default)]
pub struct Seen {
    /// Since when the shim answers and the network is up.
    pub sandbox_ms: Option<i64>,
    /// The pod is (or was, when it began to go) ready: somebody may be sending to it.
    pub ready: bool,
    /// Running containers, by id, that have come up: a startup probe has passed.
    pub started: BTreeSet<String>,
    /// Running containers, by id, one of whose lifecycle hooks runs.
    pub hooked: BTreeSet<String>,
    /// Running containers, by id, that cannot stay.
    pub unhealthy: BTreeMap<String, Unhealthy>,
}

/// Why a running container has to be stopped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unhealthy {
    /// As events say it: `failed liveness probe`, `definition changed`.
    pub why: String,
    /// The probe's own grace, where it has one.
    pub grace_ms: Option<i64>,
}

/// One step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Start the shim and connect the network.
    MakeSandbox,
    /// Start a container.
    Start {
        /// Its name.
        name: String,
        /// How many starts came before.
        attempt: u32,
    },
    /// Tell that a container that ended has to wait before it starts again.
    BackOff {
        /// Its name.
        name: String,
    },
    /// Tell that a container begins to stop.
    Killing {
        /// Its name.
        name: String,
        /// The whole sentence that says why.
        why: String,
    },
    /// Run the `preStop` hook of a running container.
    PreStop {
        /// Its id.
        id: String,
    },
    /// Ask a running container to end, with its stop signal.
    Terminate {
        /// Its id.
        id: String,
    },
    /// End a running container by SIGKILL.
    Kill {
        /// Its id.
        id: String,
    },
    /// Drop an ended container that nobody asks about any more.
    Forget {
        /// Its id.
        id: String,
    },
    /// The pod is over: let go of its shim and its network, keep what it left to say.
    ReleaseSandbox,
    /// The pod is to go and nothing of it runs: remove everything.
    Remove,
}

/// Steps to do now, and when to plan again if nothing happens before.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Plan {
    /// Steps; none depends on another.
    pub actions: Vec<Action>,
    /// The next moment at which the plan will differ.
    pub wake_ms: Option<i64>,
}

impl Plan {
    pub(super) fn wake(&mut self, at: i64) {
        self.wake_ms = Some(self.wake_ms.map_or(at, |known| known.min(at)));
    }
}

/// The key under which a failure to make the sandbox waits.
pub const SANDBOX: &str = "";

/// The id of a container's attempt.
pub fn id(name: &str, attempt: u32) -> String {
    format!("{name}-{attempt}")
}

/// The latest attempt of a container.
pub fn newest<'a>(state: &'a State, name: &str) -> Option<(&'a String, &'a ContainerState)> {
    state
        .containers
        .iter()
        .filter(|(_, container)| container.name == name)
        .max_by_key(|(_, container)| container.attempt)
}

/// Exit code and time, if the container is over.
pub fn ended(phase: &ContainerPhase) -> Option<(i32, i64)> {
    match phase {
        ContainerPhase::Starting | ContainerPhase::Running => None,
        ContainerPhase::Failed { finished_ms, .. } => Some((128, *finished_ms)),
        ContainerPhase::Exited { code, finished_ms, .. } => Some((*code, *finished_ms)),
        ContainerPhase::Lost { finished_ms } => Some((137, *finished_ms)),
    }
}

/// Whether any container still runs.
pub fn runs(state: &State) -> bool {
    state.containers.values().any(|container| ended(&container.phase).is_none())
}

/// Whether no container but sidecars runs or will ever run again.
pub fn over(wish: &Wish, state: &State) -> bool {
    let rests = |wanted: &Wanted, failed: bool| {
        newest(state, &wanted.name)
            .and_then(|(_, container)| ended(&container.phase))
            .is_some_and(|(code, _)| (code != 0 || !failed) && wanted.after(code) == Next::Rest)
    };
    let mut init = wish.init.iter().filter(|wanted| !wanted.sidecar);
    init.any(|wanted| rests(wanted, true)) || wish.main.iter().all(|wanted| rests(wanted, false))
}

/// Plans the next steps.
pub fn plan(wish: &Wish, state: &State, seen: &Seen, memory: &mut Memory, now: i64) -> Plan {
    let mut planner = Planner { wish, state, seen, memory, now, plan: Plan::default() };
    planner.plan();
    planner.plan
}

/// The input of a plan, and the plan as far as it goes.
pub(super) struct Planner<'a> {
    pub(super) wish: &'a Wish,
    pub(super) state: &'a State,
    pub(super) seen: &'a Seen,
    pub(super) memory: &'a mut Memory,
    pub(super) now: i64,
    pub(super) plan: Plan,
}

impl Planner<'_> {
    fn plan(&mut self) {
        let over = over(self.wish, self.state);
        if !over {
            self.watch_deadline();
        }
        if over || self.wish.deleting.is_some() || self.memory.failed.is_some() {
            self.stop_all();
            return;
        }
        let Some(sandbox_ms) = self.seen.sandbox_ms else {
            match self.memory.waits.get(SANDBOX).map(|wait| wait.until_ms) {
                Some(until) if until > self.now => self.plan.wake(until),
                _ => self.plan.actions.push(Action::MakeSandbox),
            }
            return;
        };
        let round_ms = self.round_ms();
        if !self.stop_former(round_ms) && self.initialize(round_ms.max(sandbox_ms)) {
            self.run_main(round_ms);
        }
        for wanted in &self.wish.ephemeral {
            self.step(wanted, i64::MIN);
        }
        self.forget_old();
        self.memory.stops.retain(|id, _| self.state.containers.contains_key(id));
    }

    fn watch_deadline(&mut self) {
        let Some(until) = self.wish.active_until_ms else { return };
        if self.memory.failed.is_some() {
            return;
        }
        if self.now < until {
            self.plan.wake(until);
            return;
        }
        let message = "Pod was active on the node longer than the specified deadline";
        self.memory.failed = Some(Failure {
            reason: "DeadlineExceeded".to_owned(),
            message: message.to_owned(),
            grace_ms: None,
        });
    }

    /// When a container's end last asked for all containers to run again; what started before that
    /// moment belongs to a former round.
    fn round_ms(&self) -> i64 {
        let asks = |container: &ContainerState| {
            let (code, finished) = ended(&container.phase)?;
            let next = self.wish.find(&container.name)?.after(code);
            (next == Next::All).then_some(finished)
        };
        self.state.containers.values().filter_map(asks).max().unwrap_or(i64::MIN)
    }

    /// Starts what comes before the main containers, and keeps sidecars running. Tells whether the
    /// main containers may run; once one has, they may.
    fn initialize(&mut self, since: i64) -> bool {
        let state = self.state;
        let current = |wanted: &Wanted| {
            newest(state, &wanted.name).filter(|(_, container)| {
                container.started_ms >= since || ended(&container.phase).is_none()
            })
        };
        let wish = self.wish;
        let initialized = wish.main.iter().any(|wanted| current(wanted).is_some());
        let last = wish.init.iter().rposition(|wanted| current(wanted).is_some());
        for (nth, wanted) in wish.init.iter().enumerate() {
            let passed = initialized || last.is_some_and(|last| nth < last);
            if wanted.sidecar {
                self.step(wanted, since);
                if !passed && !self.is_up(&wanted.name) {
                    return false;
                }
                continue;
            }
            let end = current(wanted).and_then(|(_, container)| ended(&container.phase));
            if !passed && end.is_none_or(|(code, _)| code != 0) {
                self.step(wanted, since);
                return false;
            }
        }
        true
    }

    fn is_up(&self, name: &str) -> bool {
        newest(self.state, name).is_some_and(|(id, container)| {
            container.phase == ContainerPhase::Running
                && self.seen.started.contains(id)
                && !self.seen.hooked.contains(id)
        })
    }

    /// A container whose `postStart` hook runs holds back those after it.
    fn run_main(&mut self, round_ms: i64) {
        for wanted in &self.wish.main {
            let started = self.step(wanted, round_ms);
            let hooked = newest(self.state, &wanted.name)
                .is_some_and(|(id, _)| self.seen.hooked.contains(id));
            if hooked || (started && wanted.post_start) {
                return;
            }
        }
    }

    /// Brings one container closer to running; tells whether it is started now. What started before
    /// `since` runs again however it ended.
    fn step(&mut self, wanted: &Wanted, since: i64) -> bool {
        let Some((id, container)) = newest(self.state, &wanted.name) else {
            return self.start(wanted, 0);
        };
        let Some((code, finished)) = ended(&container.phase) else {
            if let Some(unhealthy) = self.seen.unhealthy.get(id) {
                self.stop_unhealthy(id, wanted, unhealthy);
            }
            return false;
        };
        let former = container.started_ms < since;
        if !former && wanted.after(code) == Next::Rest {
            return false;
        }
        if !(former && code == 0) {
            let until = self.back_off(container, finished);
            if until > self.now {
                self.plan.wake(until);
                return false;
            }
        }
        self.start(wanted, container.attempt + 1)
    }

    fn start(&mut self, wanted: &Wanted, attempt: u32) -> bool {
        match self.memory.waits.get(&wanted.name) {
            Some(wait) if wait.until_ms > self.now => {
                self.plan.wake(wait.until_ms);
                false
            }
            _ => {
                self.plan.actions.push(Action::Start { name: wanted.name.clone(), attempt });
                true
            }
        }
    }

    /// Until when a container waits after this exit: decided and told once, then remembered.
    fn back_off(&mut self, container: &ContainerState, finished: i64) -> i64 {
        let known = self.memory.crashes.get(&container.name);
        if let Some(crash) = known.filter(|crash| crash.attempt == container.attempt) {
            return crash.until_ms;
        }
        let ran_long = finished - container.started_ms >= BACKOFF_RESET_MS;
        let delay_ms = match known {
            _ if ran_long => 0,
            Some(last) => (last.delay_ms * 2).clamp(BACKOFF_FIRST_MS, BACKOFF_MAX_MS),
            // A former kubelet kept count, or the node itself was away: begin anew.
            None => 0,
        };
        let until_ms = finished.saturating_add(delay_ms);
        if until_ms > self.now {
            self.plan.actions.push(Action::BackOff { name: container.name.clone() });
        }
        let crash = Crash { attempt: container.attempt, delay_ms, until_ms };
        self.memory.crashes.insert(container.name.clone(), crash);
        until_ms
    }

    /// Keeps the latest attempt and the one before, which `logs --previous` and `lastState` show.
    fn forget_old(&mut self) {
        for (id, container) in &self.state.containers {
            let latest = newest(self.state, &container.name).map_or(0, |(_, one)| one.attempt);
            if container.attempt + 1 < latest && ended(&container.phase).is_some() {
                self.plan.actions.push(Action::Forget { id: id.clone() });
            }
        }
    }
}

#[cfg(test)]
mod tests;
