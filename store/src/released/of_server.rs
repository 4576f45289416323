//! What the library exports of `store-server`.

/// The lessor: lease deadlines, which only the leader (the *primary* lessor) tracks.
pub mod lessor {
    pub use store_server::lessor::{CHECKPOINT_EVERY, Lessor, RETRY, Remaining};
}

/// Watches: every change, once, in order, whole revisions only, to everyone who asked.
pub mod watch {
    pub use store_server::watch::{
        CatchUp, Create, CreateRefusal, EventSelection, Filters, Form, Group, Hub, Message,
        StreamId, TakeResult,
    };

    #[deprecated(note = "renamed to `TakeResult`")]
    pub type Rest = TakeResult;
    #[deprecated(note = "renamed to `EventSelection`")]
    #[doc(hidden)]
    pub use store_server::watch::EventSelection as Picks;
}
