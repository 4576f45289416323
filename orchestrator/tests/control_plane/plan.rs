//! What a seed stands for. The details of each fault are drawn when it begins.

use crate::seeded::Bug;

/// Simulated nodes. They are the processes after the masters.
pub(crate) const NODES: usize = 2;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan {
    pub(crate) seed: u64,
    pub(crate) masters: usize,
    pub(crate) scenario: Scenario,
    pub(crate) bug: Option<Bug>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scenario {
    /// Short faults of masters, nodes, network and caches, all at once.
    Storm,
    /// One crash between two writes after another.
    Crashes,
    /// One of three masters fails by half, and work must go on.
    HalfFailure,
    /// A machine is away for hours.
    Absence,
    /// Nothing but a seeded bug.
    Calm,
}

impl Plan {
    pub(crate) fn draw(seed: u64) -> Self {
        let one_or_three = if seed % 30 < 10 { 3 } else { 1 };
        let (scenario, masters) = match seed % 10 {
            0 | 5 => (Scenario::Storm, 3),
            2 => (Scenario::Crashes, one_or_three),
            3 => (Scenario::HalfFailure, 3),
            4 => (Scenario::Absence, one_or_three),
            7 | 9 => (Scenario::Crashes, 1),
            _ => (Scenario::Storm, 1),
        };
        Self { seed, masters, scenario, bug: None }
    }

    /// Masters and nodes.
    pub(crate) fn machines(&self) -> usize {
        self.masters + NODES
    }
}
