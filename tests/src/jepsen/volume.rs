//! A disk of a member's own: a file system in a file, which can lose power, hang or fill up.
//!
//! What has not been synced is only in the memory of the file system. So a copy of the file, taken while
//! it is mounted, is what a machine finds on its disk after the power has gone.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::world::run;

/// Room for a member; the file only takes what is written.
const SIZE: &str = "768M";

/// A mounted file system. Dropping it unmounts it; the file stays.
pub(super) struct Volume {
    path: PathBuf,
    image: PathBuf,
}

impl Volume {
    /// Makes one and mounts it on a new folder.
    ///
    /// # Panics
    /// When there are no loop devices.
    pub(super) fn new(path: &Path) -> Self {
        let image = path.with_extension("img");
        std::fs::create_dir_all(path).expect("a folder can be made");
        run(Command::new("truncate").args(["--size", SIZE]).arg(&image));
        run(Command::new("mkfs.ext4").args(["-q", "-F", "-m", "0"]).arg(&image));
        let volume = Self { path: path.to_path_buf(), image };
        volume.mount();
        volume
    }

    fn mount(&self) {
        // The system itself syncs nothing while a run lasts.
        run(Command::new("mount")
            .args(["-o", "loop,commit=3600"])
            .arg(&self.image)
            .arg(&self.path));
    }

    /// Loses all that has not been synced. Nobody may use it meanwhile.
    pub(super) fn lose_power(&self) {
        let is_full = self.ballast().exists();
        let after = self.image.with_extension("after");
        run(Command::new("cp").arg("--sparse=always").arg(&self.image).arg(&after));
        run(Command::new("umount").arg(&self.path));
        std::fs::rename(&after, &self.image).expect("both are in one folder");
        self.mount();
        // The removal of the ballast may have been lost too.
        if !is_full {
            self.empty();
        }
    }

    /// Lets writes wait, or go on.
    pub(super) fn stall(&self, stalled: bool) {
        if stalled {
            run(Command::new("fsfreeze").arg("--freeze").arg(&self.path));
        } else {
            self.thaw();
        }
    }

    /// Lets them go on, if they wait.
    pub(super) fn thaw(&self) {
        let _ = Command::new("fsfreeze").arg("--unfreeze").arg(&self.path).output();
    }

    /// Takes all the room that is left.
    pub(super) fn fill(&self) {
        #[expect(clippy::disallowed_methods, reason = "measures independently of the product")]
        let stat = nix::sys::statvfs::statvfs(&self.path).expect("it is mounted");
        let free = stat.blocks_available() * stat.fragment_size();
        let mut fallocate = Command::new("fallocate");
        // It takes what there is, and fails for want of the blocks that list the others.
        let _ = fallocate.arg("--length").arg(free.to_string()).arg(self.ballast()).output();
    }

    /// Gives it back, if it was taken.
    pub(super) fn empty(&self) {
        let _ = std::fs::remove_file(self.ballast());
    }

    fn ballast(&self) -> PathBuf {
        self.path.join("ballast")
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        // Where it fails, the last process to leave it takes it along.
        let _ = Command::new("umount").arg("--lazy").arg(&self.path).output();
    }
}
