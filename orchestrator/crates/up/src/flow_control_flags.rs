//! The flag for API Priority and Fairness.

/// Flags of the API server about overload.
#[derive(Debug, Clone, Default, clap::Args)]
#[non_exhaustive]
pub struct FlowControlOptions {
    /// Queue requests by FlowSchemas and priority levels. With false, all clients share one limit
    /// on reads and one on writes [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    enable_priority_and_fairness: Option<bool>,
}

impl FlowControlOptions {
    pub(crate) fn is_disabled(&self) -> bool {
        self.enable_priority_and_fairness == Some(false)
    }
}
