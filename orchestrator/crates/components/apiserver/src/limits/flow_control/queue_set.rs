//! The seats and queues of one priority level. Pure; times are seconds on a monotonic clock.
//!
//! *Shuffle sharding:* the hash of a flow picks a few queues, its hand, and a request joins the
//! shortest. A flood fills only its own hand, and another flow is unlikely to have the same.
//!
//! *Fair queuing:* virtual time counts the seat-seconds that each active queue would have had if
//! all shared the seats equally. A queue is charged for the seat-seconds that its requests use,
//! starting from the virtual time at which it became active. The queue that would finish its next
//! request with the lowest charge goes next. Only active queues exist in memory.
//!
//! Fair queuing decides only who gets the next free seat, and none becomes free while a flow's
//! requests hang in all of them. So a *capped* flow gets no more than its share of the seats.

use std::collections::{BTreeMap, VecDeque};

use super::borrowing::Demand;
use super::spec::{Policy, Queuing};
use streams::shares::is_within_share;

/// The duration for which a request is charged until its real one is known.
pub(super) const ESTIMATED_SECONDS: f64 = 0.003;

/// Why a request was not executed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rejection {
    ConcurrencyLimit,
    QueueFull,
    TimeOut,
    Cancelled,
}

/// The requests of one user or namespace within a schema.
#[derive(Debug, Clone, Copy)]
pub(super) struct Flow {
    pub(super) hash: u64,
    pub(super) is_capped: bool,
}

/// A request that waits or executes.
pub(super) struct Request<T> {
    /// The hash of its flow, if that is capped and the request has a queue.
    capped_flow: Option<u64>,
    pub(super) seats: usize,
    pub(super) queue: Option<usize>,
    pub(super) arrived: f64,
    pub(super) started: Option<f64>,
    virtual_arrival: f64,
    pub(super) payload: T,
}

/// A queue with a request that waits or executes.
#[derive(Default)]
pub(super) struct Queue {
    pub(super) waiting: VecDeque<usize>,
    pub(super) seats_waiting: usize,
    pub(super) executing: usize,
    pub(super) seats_in_use: usize,
    /// The virtual time at which its next request starts.
    pub(super) virtual_start: f64,
}

impl Queue {
    /// When its next request would finish. A queue earns no credit while nothing waits in it.
    fn virtual_finish(&self, seats: usize, virtual_arrival: f64) -> f64 {
        self.virtual_start.max(virtual_arrival) + seats as f64 * ESTIMATED_SECONDS
    }
}

/// The requests of a level, by an id that grows with each arrival.
pub(super) struct QueueSet<T> {
    pub(super) policy: Policy,
    /// The seats that may be in use.
    pub(super) limit: usize,
    pub(super) demand: Demand,
    /// Boxed, because the map moves its values at each removal.
    requests: BTreeMap<usize, Box<Request<T>>>,
    queues: BTreeMap<usize, Queue>,
    /// The seats in use, of each capped flow that has any.
    seats_by_flow: BTreeMap<u64, usize>,
    seats_in_use: usize,
    seats_waiting: usize,
    last_id: usize,
    /// The arguments of the last [`deal`]. Its result is `hand`.
    dealt: Option<(u64, Queuing)>,
    hand: Vec<usize>,
    now: f64,
    virtual_now: f64,
}

impl<T> QueueSet<T> {
    pub(super) fn new(policy: Policy, limit: usize) -> Self {
        Self {
            policy,
            limit,
            demand: Demand::default(),
            requests: BTreeMap::new(),
            queues: BTreeMap::new(),
            seats_by_flow: BTreeMap::new(),
            seats_in_use: 0,
            seats_waiting: 0,
            last_id: 0,
            dealt: None,
            hand: Vec::new(),
            now: 0.0,
            virtual_now: 0.0,
        }
    }

    pub(super) fn requests(&self) -> &BTreeMap<usize, Box<Request<T>>> {
        &self.requests
    }

    pub(super) fn get_mut(&mut self, id: usize) -> Option<&mut Request<T>> {
        self.requests.get_mut(&id).map(|request| &mut **request)
    }

    pub(super) fn queues(&self) -> &BTreeMap<usize, Queue> {
        &self.queues
    }

    pub(super) fn has_waiting(&self) -> bool {
        self.seats_waiting > 0
    }

    pub(super) fn now(&self) -> f64 {
        self.now
    }

    /// Sets the time for the calls that follow.
    pub(super) fn advance(&mut self, now: f64) {
        let elapsed = now - std::mem::replace(&mut self.now, now);
        let demand = self.seats_in_use + self.seats_waiting;
        self.demand.observe(demand, elapsed);
        self.virtual_now = match self.queues.len() {
            0 => 0.0,
            active => self.virtual_now + elapsed * demand.min(self.limit) as f64 / active as f64,
        };
    }

    /// Adds a request of a flow. It starts at once if there are no queues, or if it has room and no
    /// other waits. Otherwise it waits for [`Self::dispatch`].
    pub(super) fn add(&mut self, flow: Flow, seats: usize, payload: T) -> Result<usize, Rejection> {
        self.last_id += 1;
        let queue = match self.policy {
            Policy::Queue(queuing) => Some(self.shortest_queue(queuing, flow.hash)?),
            Policy::Reject if !self.fits(seats) => return Err(Rejection::ConcurrencyLimit),
            Policy::Reject | Policy::Exempt => None,
        };
        let capped_flow = if flow.is_capped && queue.is_some() { Some(flow.hash) } else { None };
        let arrived = self.now;
        let virtual_arrival = self.virtual_now;

        let mut started = Some(arrived);
        match queue {
            None => self.seats_in_use += seats,
            Some(index)
                if !self.has_waiting()
                    && self.has_share(capped_flow, seats)
                    && self.fits(seats) =>
            {
                self.take_seats(index, capped_flow, seats, virtual_arrival);
            }
            Some(index) => {
                let queue = self.queues.entry(index).or_default();
                queue.waiting.push_back(self.last_id);
                queue.seats_waiting += seats;
                self.seats_waiting += seats;
                started = None;
            }
        }

        let request =
            Request { capped_flow, seats, queue, arrived, started, virtual_arrival, payload };
        self.requests.insert(self.last_id, Box::new(request));
        Ok(self.last_id)
    }

    /// Starts the request whose turn it is, if it fits. Narrow requests do not overtake a wide one.
    pub(super) fn dispatch(&mut self) -> Option<&mut T> {
        if self.seats_waiting == 0 || self.seats_in_use >= self.limit {
            return None;
        }

        // Among the heads of the queues, the earliest virtual finish wins, then the earliest arrival.
        let heads = self.queues.values().filter_map(|queue| {
            let id = *queue.waiting.front()?;
            let head = &self.requests[&id];
            let finish = queue.virtual_finish(head.seats, head.virtual_arrival);
            self.has_share(head.capped_flow, head.seats).then_some((finish, id))
        });
        let (_, id) = heads.min_by(|a, b| a.0.total_cmp(&b.0).then(a.1.cmp(&b.1)))?;
        let Request { capped_flow, seats, queue: index, virtual_arrival, .. } = *self.requests[&id];
        if !self.fits(seats) {
            return None;
        }

        let queue = self.queues.get_mut(&index?)?;
        queue.waiting.pop_front();
        queue.seats_waiting -= seats;
        self.seats_waiting -= seats;
        self.take_seats(index?, capped_flow, seats, virtual_arrival);

        let request = self.requests.get_mut(&id)?;
        request.started = Some(self.now);
        Some(&mut request.payload)
    }

    /// Charges a queue, and a capped flow, for a request that starts.
    fn take_seats(&mut self, index: usize, flow: Option<u64>, seats: usize, virtual_arrival: f64) {
        let queue = self.queues.entry(index).or_default();
        queue.virtual_start = queue.virtual_finish(seats, virtual_arrival);
        queue.executing += 1;
        queue.seats_in_use += seats;
        self.seats_in_use += seats;
        if let Some(flow) = flow {
            *self.seats_by_flow.entry(flow).or_default() += seats;
        }
    }

    /// Removes a request that has finished or waits no longer.
    pub(super) fn remove(&mut self, id: usize) -> Option<Box<Request<T>>> {
        let request = self.requests.remove(&id)?;
        match request.started {
            Some(_) => self.seats_in_use -= request.seats,
            None => self.seats_waiting -= request.seats,
        }

        let Some(index) = request.queue else { return Some(request) };
        let queue = self.queues.get_mut(&index).expect("a queue outlives its requests");
        if let Some(started) = request.started {
            if let Some(flow) = request.capped_flow {
                let held = self.seats_by_flow.get_mut(&flow).expect("it was counted");
                *held -= request.seats;
                if *held == 0 {
                    self.seats_by_flow.remove(&flow);
                }
            }
            queue.executing -= 1;
            queue.seats_in_use -= request.seats;
            // The queue was charged an estimate at dispatch. Correct it to the real duration.
            queue.virtual_start += request.seats as f64 * (self.now - started - ESTIMATED_SECONDS);
        } else {
            queue.waiting.retain(|other| *other != id);
            queue.seats_waiting -= request.seats;
        }

        if queue.executing == 0 && queue.waiting.is_empty() {
            self.queues.remove(&index);
        }
        Some(request)
    }

    /// Whether so many seats are free. A request that is wider than the limit executes alone.
    fn fits(&self, seats: usize) -> bool {
        self.seats_in_use == 0 || self.seats_in_use + seats <= self.limit
    }

    /// Whether any seat is free, and a capped flow stays within its share with `seats` more.
    fn has_share(&self, capped_flow: Option<u64>, seats: usize) -> bool {
        let held = capped_flow.and_then(|flow| self.seats_by_flow.get(&flow));
        let free = self.limit.saturating_sub(self.seats_in_use);
        free > 0 && is_within_share(*held.unwrap_or(&0), seats, free)
    }

    /// The index of the shortest queue in a flow's hand, unless that is full.
    fn shortest_queue(&mut self, queuing: Queuing, flow: u64) -> Result<usize, Rejection> {
        if self.dealt != Some((flow, queuing)) {
            self.dealt = Some((flow, queuing));
            self.hand = deal(flow, queuing);
        }

        // Queues of equal length take turns.
        let (later, next) = self.hand.split_at(self.last_id % queuing.hand_size);
        if !self.has_waiting() {
            return Ok(next[0]);
        }
        let length = |index: &usize| self.queues.get(index).map_or(0, |queue| queue.seats_waiting);
        let index =
            next.iter().chain(later).copied().min_by_key(length).expect("a hand has a queue");

        let waiting = self.queues.get(&index).map_or(0, |queue| queue.waiting.len());
        if waiting >= queuing.queue_length_limit {
            return Err(Rejection::QueueFull);
        }
        Ok(index)
    }
}

/// The hand of a flow, ascending. Each digit of the hash picks one of the remaining queues.
pub(super) fn deal(mut flow: u64, Queuing { queues, hand_size, .. }: Queuing) -> Vec<usize> {
    let mut hand = Vec::with_capacity(hand_size);
    for remaining in (1..=queues as u64).rev().take(hand_size) {
        let digit = usize::try_from(flow % remaining).expect("less than the number of queues");
        flow /= remaining;
        // Skip the queues that are dealt already. Their number is the place in the sorted hand.
        let index = hand.iter().fold(digit, |index, taken| index + usize::from(*taken <= index));
        hand.insert(index - digit, index);
    }
    hand
}
