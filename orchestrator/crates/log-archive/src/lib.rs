//! The compressed logs that a node keeps, and the search in them.
