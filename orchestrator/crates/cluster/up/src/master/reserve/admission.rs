//! Refusing the API's clients the writes that would use up the disk reserve.

use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use admin::datastore::reserve::{Reserve, STEP, WHOLE};
use api::Status;
use api::rbac::Attributes;
use parking_lot::Mutex;
use registry::{Actor, Attempt, Validator};

/// On a full disk an object up to this size can still be updated: to scale a workload down, to
/// cordon the node, to renew a Lease.
const UPDATE_BYTES_MAX: usize = 32 << 10;
/// A disk with so many free pieces (2 GiB) is not looked at again …
const AMPLE_PIECES: u64 = 16 * WHOLE;
/// … for this long. No disk writes that much meanwhile.
const AMPLE_FOR: Duration = Duration::from_millis(10);

type Answer<'a, T> = Pin<Box<dyn Future<Output = Result<T, Status>> + Send + 'a>>;

/// The API server's validator, and after it the check for room.
struct DiskGuard {
    inner: Arc<dyn Validator>,
    reserve: Reserve,
    master: String,
    ample_until: Mutex<Instant>,
}

/// The check for the API server, for a store on the disk of `data_dir`.
pub(crate) fn guard(master: &str, data_dir: &Path) -> apiserver::Guard {
    let reserve = Reserve::of(data_dir);
    let master = master.to_owned();
    let ample_until = Mutex::new(Instant::now());
    Box::new(|inner| Arc::new(DiskGuard { inner, reserve, master, ample_until }))
}

impl DiskGuard {
    fn check(&self, attempt: &Attempt<'_>) -> Result<(), Status> {
        if attempt.options.dry_run || !self.is_disk_full() {
            return Ok(());
        }
        self.reserve.relieve();
        let is_allowed = match (attempt.before, attempt.after) {
            (_, None) => true,
            (None, Some(_)) => false,
            (Some(before), Some(after)) => {
                before.is_deleting() || after.as_value().to_string().len() <= UPDATE_BYTES_MAX
            }
        };
        if is_allowed {
            return Ok(());
        }
        let message = format!(
            "the disk of {} on master {} is full: until room is made on it, objects can be read \
             and deleted there, but not created, and only small ones can be changed",
            self.reserve.data_dir().display(),
            self.master
        );
        Err(Status::new(507, "InsufficientStorage", message))
    }

    fn is_disk_full(&self) -> bool {
        let now = Instant::now();
        if now < *self.ample_until.lock() {
            return false;
        }
        let room = self.reserve.room().own;
        if room >= AMPLE_PIECES {
            *self.ample_until.lock() = now + AMPLE_FOR;
        }
        room < WHOLE + STEP && self.reserve.is_disk_full()
    }
}

impl Validator for DiskGuard {
    fn allows<'a>(
        &'a self,
        user: &'a Actor,
        attributes: &'a Attributes<'a>,
    ) -> Answer<'a, (bool, String)> {
        self.inner.allows(user, attributes)
    }

    fn validate<'a>(&'a self, attempt: &'a Attempt<'a>) -> Answer<'a, ()> {
        Box::pin(async move {
            self.inner.validate(attempt).await?;
            self.check(attempt)
        })
    }
}
