//! Which thread runs, and what time it is.
//!
//! Threads are the system's, but only one of them runs at a time. When it blocks, and now and then
//! before, it draws its successor from those that can run and goes to sleep. Time passes by a
//! microsecond whenever a thread calls in here, and jumps to the next deadline when all are blocked.
//!
//! Each thread belongs to a simulated process, as do the threads that it starts. A process has clocks
//! of its own; the threads of a paused one are not drawn, those of a killed one never again.

use std::cell::Cell;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::os::fd::RawFd;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use nix::libc::pthread_t;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::syscalls;

/// What a call takes.
const STEP: Duration = Duration::from_micros(1);
/// One in so many calls that need not block lets another thread run.
const PREEMPTION: u32 = 64;
/// When the threads are never all blocked for so long, one of them spins.
const BUSY_MAX: Duration = Duration::from_millis(100);
/// What the monotonic clocks say at the start.
const UPTIME: Duration = Duration::from_secs(1000);
/// The time of day at their zero, in seconds since 1970.
const BOOT: u64 = 1_800_000_000;

/// What a thread waits for, beside its deadline.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wait {
    /// It can run.
    Nothing,
    Deadline,
    /// A wake-up at this address.
    Futex(usize),
    Readable(RawFd),
    /// The end of a thread.
    Exit(pthread_t),
}

struct Thread {
    number: u64,
    process: usize,
    handle: pthread_t,
    wait: Wait,
    /// By the clock of its process.
    deadline: Option<Duration>,
    turn: Arc<Turn>,
}

/// Process 0 holds clients, network and nemesis; the others are machines.
#[derive(Clone)]
pub(crate) struct Process {
    pub(crate) is_paused: bool,
    /// How fast its clocks go, in percent.
    pub(crate) speed: u32,
    /// By how many seconds its time of day is wrong.
    pub(crate) offset: i64,
    /// Its monotonic clock.
    pub(crate) clock: Duration,
    /// If not, its threads stop only where they block, and so never hold a lock in a `static`,
    /// which all simulated processes share, when they are paused or killed.
    pub(crate) is_preemptible: bool,
}

struct Scheduler {
    random: StdRng,
    processes: Vec<Process>,
    /// In the order of their numbers.
    threads: Vec<Thread>,
    started: u64,
    /// Since all threads were blocked last.
    busy: Duration,
    /// Of every choice of a thread, and its time.
    trace: DefaultHasher,
}

static SCHEDULER: Mutex<Option<Scheduler>> = Mutex::new(None);

thread_local! {
    /// The number of this thread; none where calls go to the real system.
    static CURRENT: Cell<Option<u64>> = const { Cell::new(None) };
    /// Dropped last, for it is made first: destructors of other thread-locals are simulated too.
    static EXIT: Exit = const { Exit };
}

/// Where a thread sleeps until it is drawn.
#[derive(Default)]
pub(crate) struct Turn {
    given: Mutex<Option<u64>>,
    changed: Condvar,
}

impl Turn {
    /// The first thing that a new thread does.
    pub(crate) fn enter(&self) {
        EXIT.with(|_| {});
        self.take();
    }

    fn take(&self) {
        let given = self.changed.wait_while(self.given.lock().unwrap(), |given| given.is_none());
        let number = given.unwrap().take();
        CURRENT.set(number);
    }
}

struct Exit;

impl Drop for Exit {
    fn drop(&mut self) {
        with(|scheduler, me| {
            let ended = scheduler.threads.remove(scheduler.index(me));
            scheduler.wake(Wait::Exit(ended.handle), usize::MAX);
        });
        pass_on();
    }
}

/// Runs `main` as the first thread of process 0. Returns the digest of the schedule too. Other threads
/// stay where they are for good, so this can be done once in a program.
pub(crate) fn run<T>(seed: u64, processes: usize, main: impl FnOnce() -> T) -> (T, u64) {
    let process =
        Process { is_paused: false, speed: 100, offset: 0, clock: UPTIME, is_preemptible: true };
    let mut scheduler = Scheduler {
        random: StdRng::seed_from_u64(seed),
        processes: vec![process; processes],
        threads: Vec::new(),
        started: 0,
        busy: Duration::ZERO,
        trace: DefaultHasher::new(),
    };
    scheduler.add(0, 0, Arc::default());
    assert!(SCHEDULER.lock().unwrap().replace(scheduler).is_none(), "one simulation at most");
    CURRENT.set(Some(0));
    let outcome = main();
    let trace = with(|scheduler, _| scheduler.trace.finish());
    CURRENT.set(None);
    (outcome, trace)
}

pub(crate) fn is_simulated() -> bool {
    CURRENT.get().is_some()
}

/// Does something on the real system, which leaves no trace in the simulation.
pub(crate) fn outside<T>(act: impl FnOnce() -> T) -> T {
    let me = CURRENT.take();
    let outcome = act();
    CURRENT.set(me);
    outcome
}

fn with<T>(act: impl FnOnce(&mut Scheduler, u64) -> T) -> T {
    let me = CURRENT.get().expect("the thread is simulated");
    outside(|| act(SCHEDULER.lock().unwrap().as_mut().expect("it has threads"), me))
}

/// Lets the next thread run, which may be this one.
fn pass_on() {
    let (next, turn) = with(|scheduler, _| scheduler.draw());
    let me = CURRENT.take();
    *turn.given.lock().unwrap() = Some(next);
    if me != Some(next) {
        turn.changed.notify_one();
    }
}

/// Blocks this thread; false if the deadline came first.
pub(crate) fn block(wait: Wait, deadline: Option<Duration>) -> bool {
    let turn = with(|scheduler, me| {
        let thread = scheduler.thread(me);
        (thread.wait, thread.deadline) = (wait, deadline);
        Arc::clone(&thread.turn)
    });
    pass_on();
    turn.take();
    with(|scheduler, me| std::mem::replace(&mut scheduler.thread(me).wait, Wait::Nothing))
        == Wait::Nothing
}

/// Lets a little time pass, and perhaps another thread run.
pub(crate) fn step() {
    let is_preempted = with(|scheduler, me| {
        scheduler.work();
        scheduler.process_of(me).is_preemptible && scheduler.random.random_ratio(1, PREEMPTION)
    });
    if is_preempted {
        block(Wait::Nothing, None);
    }
}

/// Wakes at most so many threads, and says how many there were.
pub(crate) fn wake(wait: Wait, most: usize) -> usize {
    with(|scheduler, _| scheduler.wake(wait, most))
}

/// Takes in a thread that this one has started.
pub(crate) fn adopt(handle: pthread_t, turn: Arc<Turn>) {
    with(|scheduler, me| {
        scheduler.add(scheduler.threads[scheduler.index(me)].process, handle, turn)
    });
}

/// Waits for the end of a thread.
pub(crate) fn join(handle: pthread_t) {
    if with(|scheduler, _| scheduler.threads.iter().any(|thread| thread.handle == handle)) {
        block(Wait::Exit(handle), None);
    }
}

/// Starts the first thread of a process.
pub(crate) fn spawn<T: Send + 'static>(
    process: usize,
    main: impl FnOnce() -> T + Send + 'static,
) -> std::thread::JoinHandle<T> {
    let thread = std::thread::spawn(main);
    with(|scheduler, _| scheduler.thread(scheduler.started - 1).process = process);
    thread
}

/// Stops the threads of a process where they stand. No destructor runs.
pub(crate) fn kill(process: usize) {
    with(|scheduler, _| scheduler.threads.retain(|thread| thread.process != process));
}

pub(crate) fn change(process: usize, change: impl FnOnce(&mut Process)) {
    with(|scheduler, _| change(&mut scheduler.processes[process]));
}

/// The process of this thread.
pub(crate) fn process() -> usize {
    with(|scheduler, me| scheduler.thread(me).process)
}

/// The monotonic clock of this thread's process.
pub(crate) fn now() -> Duration {
    with(|scheduler, me| scheduler.process_of(me).clock)
}

/// Its time of day.
pub(crate) fn time_of_day() -> Duration {
    let offset = with(|scheduler, me| scheduler.process_of(me).offset);
    now() + Duration::from_secs(BOOT.saturating_add_signed(offset))
}

/// True time since the start.
pub(crate) fn elapsed() -> Duration {
    with(|scheduler, _| scheduler.processes[0].clock - UPTIME)
}

/// Draws from the generator that the seed has started.
pub(crate) fn random<T>(draw: impl FnOnce(&mut StdRng) -> T) -> T {
    with(|scheduler, _| draw(&mut scheduler.random))
}

impl Scheduler {
    fn add(&mut self, process: usize, handle: pthread_t, turn: Arc<Turn>) {
        let (number, wait) = (self.started, Wait::Nothing);
        self.threads.push(Thread { number, process, handle, wait, deadline: None, turn });
        self.started += 1;
    }

    fn thread(&mut self, number: u64) -> &mut Thread {
        let index = self.index(number);
        &mut self.threads[index]
    }

    fn index(&self, number: u64) -> usize {
        self.threads.binary_search_by_key(&number, |it| it.number).expect("it has not ended")
    }

    fn process_of(&self, thread: u64) -> &Process {
        &self.processes[self.threads[self.index(thread)].process]
    }

    fn wake(&mut self, wait: Wait, most: usize) -> usize {
        let mut woken = 0;
        for thread in self.threads.iter_mut().filter(|thread| thread.wait == wait).take(most) {
            thread.wait = Wait::Nothing;
            woken += 1;
        }
        woken
    }

    fn work(&mut self) {
        self.advance(STEP);
        self.busy += STEP;
        assert!(self.busy < BUSY_MAX, "a busy loop at {:?}", self.processes[0].clock - UPTIME);
    }

    fn advance(&mut self, time: Duration) {
        for process in &mut self.processes {
            process.clock += if process.speed == 100 { time } else { time * process.speed / 100 };
        }
    }

    /// Chooses the thread that runs next. Asking the system for readable files is what takes longest,
    /// so it is often left until nothing else can run.
    fn draw(&mut self) -> (u64, Arc<Turn>) {
        self.work();
        let mut has_polled = self.random.random_ratio(1, 4);
        if has_polled {
            self.poll();
        }
        loop {
            let processes = &self.processes;
            let runnable = self.threads.iter().filter(|it| it.can_run(&processes[it.process]));
            if let Some(next) = runnable.choose(&mut self.random) {
                (next.number, self.processes[0].clock).hash(&mut self.trace);
                return (next.number, Arc::clone(&next.turn));
            }
            if std::mem::replace(&mut has_polled, true) {
                let threads = self.threads.iter();
                let soonest = threads.filter_map(|it| it.due_in(&processes[it.process])).min();
                self.advance(soonest.expect("deadlock: every thread waits for another") + STEP);
                self.busy = Duration::ZERO;
            } else {
                self.poll();
            }
        }
    }

    fn poll(&mut self) {
        let files = self.threads.iter().filter_map(|thread| match thread.wait {
            Wait::Readable(file) => Some(file),
            _ => None,
        });
        for file in syscalls::readable(files) {
            self.wake(Wait::Readable(file), usize::MAX);
        }
    }
}

impl Thread {
    fn can_run(&self, process: &Process) -> bool {
        !process.is_paused
            && (self.wait == Wait::Nothing || self.deadline.is_some_and(|at| at <= process.clock))
    }

    /// In how much true time its deadline comes.
    fn due_in(&self, process: &Process) -> Option<Duration> {
        let left = self.deadline.filter(|_| !process.is_paused)?.saturating_sub(process.clock);
        Some(if process.speed == 100 { left } else { left.saturating_mul(100) / process.speed })
    }
}
