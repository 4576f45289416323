//! What is recorded of requests: their counts, their recent failures, and the access log.

pub(crate) mod access_log;
pub(crate) mod counts;
pub(crate) mod recent_failures;
