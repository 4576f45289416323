//! Delivers replies from the Raft thread to callers, with one wake-up per client thread.
//!
//! One entry completes many callers, each a task on some client thread's runtime. Waking a task of
//! another runtime costs a system call, so an entry of sixty commands would cost the Raft thread
//! sixty of them. Instead each client thread has a *mailbox*. The replies of an entry are grouped
//! by mailbox and queued together, and the thread is woken once. Its *dispatcher* task then completes
//! the callers, which on their own thread is only a push onto the run queue.
//!
//! ```text
//!  Raft thread:    entry applied ─▶ ReplyBatch ─▶ mailbox of client-0 ─▶ (one wake) dispatcher ─▶ tasks
//!                                             └─▶ mailbox of client-1 ─▶ (one wake) dispatcher ─▶ tasks
//! ```
//!
//! While replies arrive, the dispatcher also keeps a short timer running. A caller's timeout is some
//! seconds away, and registering the earliest timer of a runtime makes the runtime wake itself with
//! another system call. The dispatcher's nearer timer avoids that.
//!
//! A mailbox holds at most one reply per waiting caller, so the limit on callers bounds it. Callers
//! on threads without a mailbox (the lease timers, tests) are woken directly.

use super::forward::Reply;
use std::cell::OnceCell;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio::time::{MissedTickBehavior, interval};

use parking_lot::{Mutex, MutexGuard};

/// The period of the dispatcher's timer: far below the callers' timeout, and far above the time
/// between two replies.
const TICK: Duration = Duration::from_secs(1);

/// A task that waits for a reply, and the mailbox of its thread.
pub(crate) struct Caller {
    slot: oneshot::Sender<Reply>,
    mailbox: Option<Mailbox>,
}

impl Caller {
    /// Creates a caller on this thread, and the receiver of its reply.
    pub(crate) fn channel() -> (Self, oneshot::Receiver<Reply>) {
        let (slot, reply) = oneshot::channel();
        let mailbox = LOCAL_MAILBOX.with(|local| local.get().cloned());
        (Self { slot, mailbox }, reply)
    }

    /// Whether the caller has stopped waiting.
    pub(crate) fn is_cancelled(&self) -> bool {
        self.slot.is_closed()
    }
}

/// Replies that go out together.
#[derive(Default)]
pub(crate) struct ReplyBatch {
    /// Replies per client thread. Threads are few, so a linear search is enough.
    by_mailbox: Vec<(Mailbox, Vec<PendingReply>)>,
}

struct PendingReply {
    slot: oneshot::Sender<Reply>,
    reply: Reply,
}

impl PendingReply {
    fn deliver(self) {
        // Fails only if the caller has stopped waiting.
        drop(self.slot.send(self.reply));
    }
}

impl ReplyBatch {
    pub(crate) fn add(&mut self, caller: Caller, reply: Reply) {
        let pending = PendingReply { slot: caller.slot, reply };
        let Some(mailbox) = caller.mailbox else { return pending.deliver() };
        match self.by_mailbox.iter_mut().find(|(other, _)| Arc::ptr_eq(&other.0, &mailbox.0)) {
            Some((_, batch)) => batch.push(pending),
            None => self.by_mailbox.push((mailbox, vec![pending])),
        }
    }

    pub(crate) fn send(self) {
        for (mailbox, mut batch) in self.by_mailbox {
            mailbox.lock().append(&mut batch);
            mailbox.0.arrived.notify_one();
        }
    }
}

/// The queue of replies for one thread's dispatcher.
#[derive(Clone, Default)]
struct Mailbox(Arc<MailboxState>);

#[derive(Default)]
struct MailboxState {
    pending_replies: Mutex<Vec<PendingReply>>,
    arrived: Notify,
}

impl Mailbox {
    fn lock(&self) -> MutexGuard<'_, Vec<PendingReply>> {
        self.0.pending_replies.lock()
    }
}

thread_local! {
    static LOCAL_MAILBOX: OnceCell<Mailbox> = const { OnceCell::new() };
}

/// Installs a mailbox on the current thread and delivers its replies until dropped. Must run on the
/// callers' current-thread runtime, and must not outlive it.
pub async fn dispatch_replies() {
    let mailbox = LOCAL_MAILBOX.with(|local| local.get_or_init(Mailbox::default).clone());
    let mut tick = interval(TICK);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);

    let mut pending_replies = Vec::new();
    let mut ticking = false;
    loop {
        std::mem::swap(&mut *mailbox.lock(), &mut pending_replies);
        if pending_replies.is_empty() {
            tokio::select! {
                () = mailbox.0.arrived.notified() => ticking = true,
                _ = tick.tick(), if ticking => ticking = false,
            }
        }
        pending_replies.drain(..).for_each(PendingReply::deliver);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Context, Wake, Waker};
    use store_engine::command::{Outcome, Revision};

    #[derive(Default)]
    struct Wakes(AtomicUsize);

    impl Wake for Wakes {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn outcome(number: i64) -> Reply {
        Ok(vec![Outcome {
            revision: Revision(number),
            result: Ok(store_engine::command::Response::Quota),
        }])
    }

    /// Goal: however many callers of a thread one delivery answers, the thread is woken once, and
    /// each caller gets its own reply.
    #[tokio::test]
    async fn one_delivery_wakes_a_thread_once() {
        let wakes = Arc::new(Wakes::default());
        let waker = Waker::from(wakes.clone());
        let mut context = Context::from_waker(&waker);
        let mut dispatcher = std::pin::pin!(dispatch_replies());
        assert!(dispatcher.as_mut().poll(&mut context).is_pending());
        let mut reply_batch = ReplyBatch::default();
        let mut replies = Vec::new();
        for number in 0..64 {
            let (caller, reply) = Caller::channel();
            reply_batch.add(caller, outcome(number));
            replies.push(reply);
        }
        assert!(replies[0].try_recv().is_err(), "nothing is delivered before it is sent");
        reply_batch.send();
        assert_eq!(wakes.0.load(Ordering::Relaxed), 1);
        assert!(dispatcher.as_mut().poll(&mut context).is_pending());
        for (number, mut reply) in (0..).zip(replies) {
            assert_eq!(reply.try_recv().expect("was delivered"), outcome(number));
        }
    }

    /// Goal: a thread without a dispatcher is answered at once, and one that left harms nobody.
    #[test]
    fn callers_without_a_mailbox_are_answered_directly() {
        let (caller, mut reply) =
            std::thread::spawn(Caller::channel).join().expect("does not panic");
        let (gone, left) = std::thread::spawn(Caller::channel).join().expect("does not panic");
        drop(left);
        assert!(gone.is_cancelled());
        let mut reply_batch = ReplyBatch::default();
        reply_batch.add(gone, outcome(1));
        reply_batch.add(caller, outcome(2));
        assert_eq!(reply.try_recv().expect("was delivered"), outcome(2));
    }
}
