//! A master that cannot do the work gives up its roles.
