//! Parses the messages of Kubernetes' components into types. Pure.
//!
//! The API carries these facts only as text: every failed filter has the reason `Unschedulable`,
//! and every failed probe `Unhealthy`. The cluster may be any Kubernetes, so match only upstream's
//! wording, which our components repeat. No other module of this crate looks into a message.

pub(crate) mod kubelet;
pub(crate) mod scheduler;
