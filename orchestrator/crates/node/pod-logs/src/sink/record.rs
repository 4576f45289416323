//! A line on its way to a sink, and the fields that go with it. Pure.

use std::sync::Arc;

use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::Offset;

use crate::archive::{Level, Line, Source, StreamId};

/// About what the fields around a line take in a request, without labels, image and owners.
const FIELDS_BYTES: usize = 700;
/// Labels, image and owners are repeated for each line, so they are left out if they take more.
const DESCRIPTION_BYTES_MAX: usize = 16 << 10;
/// Each label is a field. An index takes 1000 of them, and Loki 128 for a line.
const LABELS_MAX: usize = 100;
/// The owners that have a field of their own. A pod can claim an owner of any kind.
const WORKLOADS: [&str; 7] = [
    "deployment",
    "replicaset",
    "statefulset",
    "daemonset",
    "job",
    "cronjob",
    "replicationcontroller",
];

#[derive(Debug, Clone)]
pub(crate) struct Record {
    pub(crate) stream: StreamId,
    pub(crate) source: Arc<Source>,
    pub(crate) line: Line,
    /// Where the read began that gave the line. Shipping can resume there.
    pub(crate) read_from: u64,
    pub(crate) fields: Fields,
    /// The date of the line's daily index.
    pub(crate) day: Date,
    description_bytes: usize,
}

/// Which fields go with a line. A line that a sink finds invalid is tried again with fewer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fields {
    All,
    WithoutLabels,
    /// Also without image, owners and level.
    Required,
}

/// A pod's owner, by the fields that it is shipped in.
pub(crate) enum Owner<'a> {
    Workload { field: &'static str, name: &'a str },
    Other { kind: &'a str, name: &'a str },
}

impl Record {
    /// The records of the lines that one read of a stream gave.
    pub(crate) fn all(
        stream: StreamId,
        source: &Arc<Source>,
        read_from: u64,
        lines: Vec<Line>,
    ) -> Vec<Self> {
        let (fields, description_bytes) = Fields::of(source);
        let record = |line: Line| {
            let source = Arc::clone(source);
            let day = day_of(line.time);
            Self { stream, source, line, read_from, fields, day, description_bytes }
        };
        lines.into_iter().map(record).collect()
    }

    /// The line's id in the sink, which is the same at every try.
    pub(crate) fn id(&self) -> String {
        format!("{}-{:012x}", self.stream, self.line.position)
    }

    pub(crate) fn bytes(&self) -> usize {
        self.line.text.len() + self.description_bytes + FIELDS_BYTES
    }

    /// `NAMESPACE/POD/CONTAINER`, for messages.
    pub(crate) fn container(&self) -> String {
        format!("{}/{}/{}", self.source.namespace, self.source.pod, self.source.container)
    }

    /// Goes back to the fields and the index of the first try.
    pub(crate) fn reset(&mut self) {
        self.fields = Fields::of(&self.source).0;
        self.day = day_of(self.line.time);
    }

    pub(crate) fn labels(&self) -> impl Iterator<Item = (&str, &str)> {
        let labels = if self.fields == Fields::All { Some(&self.source.labels) } else { None };
        labels.into_iter().flat_map(|labels| labels.iter())
    }

    pub(crate) fn image(&self) -> Option<&str> {
        if self.fields == Fields::Required { None } else { Some(&self.source.image) }
    }

    pub(crate) fn level(&self) -> Option<Level> {
        if self.fields == Fields::Required { None } else { self.line.level }
    }

    /// The pod's controller, and then the controller's own.
    pub(crate) fn owners(&self) -> impl Iterator<Item = Owner<'_>> {
        let owners: &[String] =
            if self.fields == Fields::Required { &[] } else { &self.source.owners };
        owners.iter().filter_map(|owner| owner.split_once('/')).map(|(kind, name)| match WORKLOADS
            .into_iter()
            .find(|field| field.eq_ignore_ascii_case(kind))
        {
            Some(field) => Owner::Workload { field, name },
            None => Owner::Other { kind, name },
        })
    }
}

impl Fields {
    pub(crate) fn fewer(self) -> Option<Self> {
        match self {
            Self::All => Some(Self::WithoutLabels),
            Self::WithoutLabels => Some(Self::Required),
            Self::Required => None,
        }
    }

    /// The fields of a first try, and the bytes that labels, image and owners take among them.
    fn of(source: &Source) -> (Self, usize) {
        let names = source.image.len() + source.owners.iter().map(String::len).sum::<usize>();
        let labels: usize = source.labels.iter().map(|(key, value)| key.len() + value.len()).sum();
        if names + labels <= DESCRIPTION_BYTES_MAX && source.labels.iter().count() <= LABELS_MAX {
            (Self::All, names + labels)
        } else if names <= DESCRIPTION_BYTES_MAX {
            (Self::WithoutLabels, names)
        } else {
            (Self::Required, 0)
        }
    }
}

pub(crate) fn day_of(time: Timestamp) -> Date {
    Offset::UTC.to_datetime(time).date()
}
