//! The connection by which a master reaches a node that accepts none.
