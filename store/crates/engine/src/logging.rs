//! The macros by which the store's crates write to the process's log.
//!
//! They are `tracing`'s with one difference: the target names no crate, but the module as the
//! library `store` has it. So the filter `store::raft=debug` selects the crate `store-raft`, and
//! `store::wal=debug` the module `wal` of this one. A crate that logs has a constant `LOG_TARGET`
//! at its root, which takes the place of its name.

#[doc(hidden)]
pub use tracing;

pub use crate::{log_debug as debug, log_error as error, log_info as info, log_warn as warn};

/// `tracing::error!` with the target `store::MODULE`.
#[macro_export]
macro_rules! log_error {
    ($($event:tt)+) => {
        $crate::log_event!(ERROR, $($event)+)
    };
}

/// `tracing::warn!` with the target `store::MODULE`.
#[macro_export]
macro_rules! log_warn {
    ($($event:tt)+) => {
        $crate::log_event!(WARN, $($event)+)
    };
}

/// `tracing::info!` with the target `store::MODULE`.
#[macro_export]
macro_rules! log_info {
    ($($event:tt)+) => {
        $crate::log_event!(INFO, $($event)+)
    };
}

/// `tracing::debug!` with the target `store::MODULE`.
#[macro_export]
macro_rules! log_debug {
    ($($event:tt)+) => {
        $crate::log_event!(DEBUG, $($event)+)
    };
}

/// An event whose target is the calling module's path, with its crate's `LOG_TARGET` in place of
/// the crate's name.
#[doc(hidden)]
#[macro_export]
#[expect(clippy::crate_in_macro_def, reason = "the calling crate is meant")]
macro_rules! log_event {
    ($level:ident, $($event:tt)+) => {{
        const EVENT_TARGET: &str =
            $crate::logging::Target::new(crate::LOG_TARGET, module_path!()).as_str();
        $crate::logging::tracing::event!(
            target: EVENT_TARGET,
            $crate::logging::tracing::Level::$level,
            $($event)+
        )
    }};
}

/// A target that is put together at compile time, as `tracing` demands.
#[doc(hidden)]
pub struct Target {
    bytes: [u8; 64],
    length: usize,
}

impl Target {
    pub const fn new(root: &str, module_path: &str) -> Self {
        let mut below_crate = module_path.as_bytes();
        while let [first, rest @ ..] = below_crate
            && *first != b':'
        {
            below_crate = rest;
        }

        let mut bytes = [0; 64];
        let (head, tail) = bytes.split_at_mut(root.len());
        head.copy_from_slice(root.as_bytes());
        tail.split_at_mut(below_crate.len()).0.copy_from_slice(below_crate);
        Self { bytes, length: root.len() + below_crate.len() }
    }

    pub const fn as_str(&self) -> &str {
        match str::from_utf8(self.bytes.split_at(self.length).0) {
            Ok(text) => text,
            Err(_) => panic!("both parts are text"),
        }
    }
}

/// An error and what caused it, in one line. Some errors name their cause already.
pub fn in_full(error: &dyn std::error::Error) -> String {
    let mut line = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let text = cause.to_string();
        if !line.ends_with(&text) {
            line = format!("{line}: {text}");
        }
        source = cause.source();
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("{text}")]
    struct Layer {
        text: &'static str,
        source: Option<Box<Self>>,
    }

    #[test]
    fn a_cause_is_told_once() {
        let file = Layer { text: "no such file", source: None };
        let read = Layer { text: "cannot read: no such file", source: Some(Box::new(file)) };
        let start = Layer { text: "cannot start", source: Some(Box::new(read)) };
        assert_eq!(in_full(&start), "cannot start: cannot read: no such file");
    }

    #[test]
    fn a_target_names_the_module_and_not_its_crate() {
        assert_eq!(Target::new("store", module_path!()).as_str(), "store::logging::tests");
        assert_eq!(Target::new("store::raft", "store_raft::run").as_str(), "store::raft::run");
        assert_eq!(Target::new("store::raft", "store_raft").as_str(), "store::raft");
    }
}
