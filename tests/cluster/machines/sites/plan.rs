//! Draws a topology and its events from a seed.
//!
//! Events name a home by its index, and a machine by its index in [`Topology::places`].

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

const EVENTS: usize = 4;

#[derive(Debug)]
pub(super) struct Plan {
    pub(super) topology: Topology,
    pub(super) events: Vec<Event>,
}

#[derive(Debug, Clone)]
pub(super) struct Topology {
    pub(super) families: Families,
    pub(super) master_count: usize,
    pub(super) hosting: Hosting,
    pub(super) homes: [Home; 2],
}

/// The IP families of the cluster and of the machines' networks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Families {
    Ipv4,
    Ipv6,
    Ipv4First,
    Ipv6First,
}

/// How the masters get their public IPv4 addresses. IPv6 is never translated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Hosting {
    Public,
    /// A provider translates them, and each master is told its own by `--node-external-ip`.
    Translated,
    /// Likewise, but only the certificate names them.
    TranslatedUntold,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Home {
    /// The third byte of its range `192.168.X.0/24`.
    pub(super) range: u8,
    /// The last byte of its first machine's address. A second machine has the next.
    pub(super) first_address: u8,
    pub(super) machine_count: u8,
    /// Whether the provider has a NAT too.
    pub(super) has_two_nats: bool,
    /// Whether its NATs take a random port for each flow, which leaves no direct path over IPv4.
    pub(super) has_random_ports: bool,
    /// Whether it also has a unique local prefix. Its router then withdraws the other in an outage.
    pub(super) has_local_prefix: bool,
    /// The index of the master at which its machines join.
    pub(super) joins_at: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    /// With the masters.
    Rented,
    Home(usize),
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Event {
    NewNatAddress {
        home: usize,
    },
    NewPrefix {
        home: usize,
    },
    /// DHCP gives a machine at home another address.
    NewLease {
        machine: usize,
    },
    Outage(Outage),
    /// For a while a home's line drops UDP. Its nodes stay Ready, since TCP passes.
    UdpFilter {
        home: usize,
    },
    /// The master that relays is drained and stopped, and later comes back.
    DrainedRelay,
    /// The master that relays loses its power, and later comes back.
    DeadRelay,
    Restart {
        machine: usize,
        how: Restart,
    },
}

/// A home's line goes down, and comes back.
#[derive(Debug, Clone, Copy)]
pub(super) struct Outage {
    pub(super) home: usize,
    /// What happens meanwhile to the home's first machine.
    pub(super) restart: Option<Restart>,
    /// Whether it lasts until the home's nodes are NotReady.
    pub(super) is_long: bool,
    /// Whether the line comes back with another address and prefix.
    pub(super) renumbers: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Restart {
    /// `up` is stopped by SIGTERM.
    Graceful,
    /// `up` is killed by SIGKILL.
    Crash,
    /// The machine loses its power.
    Reboot,
}

impl Plan {
    pub(super) fn draw(seed: u64) -> Self {
        let rng = &mut StdRng::seed_from_u64(seed);
        let topology = Topology::draw(rng);
        let events = (0..EVENTS).map(|_| draw_event(&topology, rng)).collect();
        Self { topology, events }
    }

    pub(super) fn waits_for_not_ready(&self) -> bool {
        self.events.iter().any(|event| matches!(event, Event::Outage(outage) if outage.is_long))
    }
}

impl Topology {
    fn draw(rng: &mut StdRng) -> Self {
        use Families::{Ipv4, Ipv4First, Ipv6, Ipv6First};
        let families = pick(&[Ipv4, Ipv4, Ipv4First, Ipv4First, Ipv6First, Ipv6], rng);
        let master_count = pick(&[1, 3], rng);

        let mut hostings = vec![Hosting::Public];
        if families.has_ipv4() {
            hostings.push(Hosting::Translated);
        }
        if families.has_ipv4() && master_count == 1 {
            hostings.push(Hosting::TranslatedUntold);
        }
        let hosting = pick(&hostings, rng);

        // The second home's machine may have the address of either machine of the first.
        let first = Home::draw(1, 10, pick(&[1, 2], rng), master_count, rng);
        let (range, first_address) = pick(&[(2, 10), (1, 10), (1, 10), (1, 11)], rng);
        let second = Home::draw(range, first_address, 1, master_count, rng);
        Self { families, master_count, hosting, homes: [first, second] }
    }

    /// The place of each machine, the masters first.
    pub(super) fn places(&self) -> Vec<Place> {
        let mut places = vec![Place::Rented; self.master_count];
        for (index, home) in self.homes.iter().enumerate() {
            places.extend((0..home.machine_count).map(|_| Place::Home(index)));
        }
        places
    }
}

impl Families {
    pub(super) fn has_ipv4(self) -> bool {
        self != Self::Ipv6
    }

    pub(super) fn has_ipv6(self) -> bool {
        self != Self::Ipv4
    }
}

impl Home {
    fn draw(
        range: u8,
        first_address: u8,
        machine_count: u8,
        master_count: usize,
        rng: &mut StdRng,
    ) -> Self {
        Self {
            range,
            first_address,
            machine_count,
            has_two_nats: rng.random_bool(0.3),
            has_random_ports: rng.random(),
            has_local_prefix: rng.random(),
            joins_at: rng.random_range(0..master_count),
        }
    }
}

fn draw_event(topology: &Topology, rng: &mut StdRng) -> Event {
    let machine_count = topology.places().len();
    let home = rng.random_range(0..topology.homes.len());
    let how = pick(&[Restart::Graceful, Restart::Crash, Restart::Reboot], rng);
    let outage = Event::Outage(Outage {
        home,
        restart: rng.random_bool(0.7).then_some(how),
        is_long: rng.random_bool(0.3),
        renumbers: rng.random(),
    });
    let restart = Event::Restart { machine: rng.random_range(0..machine_count), how };

    // An event that is listed twice is twice as likely.
    let mut events =
        vec![outage, outage, restart, restart, Event::DeadRelay, Event::UdpFilter { home }];
    if topology.master_count > 1 {
        events.extend([Event::DrainedRelay; 2]);
        events.push(Event::DeadRelay);
    }
    if topology.families.has_ipv4() {
        let machine = rng.random_range(topology.master_count..machine_count);
        events.extend([Event::NewNatAddress { home }; 2]);
        events.push(Event::NewLease { machine });
    }
    if topology.families.has_ipv6() {
        events.extend([Event::NewPrefix { home }; 2]);
    }
    pick(&events, rng)
}

fn pick<T: Copy>(choices: &[T], rng: &mut StdRng) -> T {
    *choices.choose(rng).expect("there is a choice")
}
