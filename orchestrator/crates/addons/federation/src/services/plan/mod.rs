//! The decisions about Services, in the order in which an export meets them. Pure.

pub(super) mod model;

pub(super) mod ranges;

pub(super) mod export;

pub(super) mod merge;

pub(super) mod import;

#[cfg(test)]
mod tests;
