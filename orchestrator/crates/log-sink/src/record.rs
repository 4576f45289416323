//! A line on its way, and what a sink can say about it.

use std::sync::Arc;

use log_archive::{Line, Source, StreamId};

/// About what the fields around a line take in a request.
const FIELDS_BYTES: usize = 700;

#[derive(Debug, Clone)]
pub(crate) struct Record {
    pub(crate) stream: StreamId,
    pub(crate) source: Arc<Source>,
    pub(crate) line: Line,
    /// Cleared for a second try, since labels are what an index's mapping usually rejects.
    pub(crate) with_labels: bool,
}

impl Record {
    /// The same at every try.
    pub(crate) fn id(&self) -> String {
        format!("{}-{:012x}", self.stream, self.line.position)
    }

    pub(crate) fn bytes(&self) -> usize {
        self.line.text.len() + FIELDS_BYTES
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Verdict {
    Accepted,
    /// The sink will never take the line as it is.
    Rejected(String),
    /// The fault is the sink's, or one that its operator can mend.
    Later(String),
}
