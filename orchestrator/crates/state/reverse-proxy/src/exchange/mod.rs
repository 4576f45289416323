//! What the steps hand to each other: the client, the facts of its request, and the reply.

pub(crate) mod client;
pub(crate) mod outgoing;
pub(crate) mod record;
pub(crate) mod remote;
pub(crate) mod reply;
