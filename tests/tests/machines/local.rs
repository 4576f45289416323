//! A cluster of many machines on one: `up --masters --nodes`.
