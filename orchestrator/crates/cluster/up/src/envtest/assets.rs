//! `orchestrator envtest`: makes the folder for `KUBEBUILDER_ASSETS`.
//!
//! The folder is named by a digest of its links' targets. So a program that has moved gets a new
//! folder, and no call changes the programs of a suite that is running.

use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use nix::unistd::{AccessFlags, access};

use super::{API_SERVER, ETCD};

const KUBECTL: &str = "kubectl";

const AFTER_HELP: &str = "\
Run a Go suite against this program, without root:
  export KUBEBUILDER_ASSETS=$(orchestrator envtest)
  go test ./...
ORCHESTRATOR_ENVTEST_CONTROLLERS=gc adds garbage collection and the deletion of namespaces.
With =all, every controller runs, and pods become Ready on simulated nodes.";

/// The flags of `orchestrator envtest`.
#[derive(Debug, clap::Args)]
#[command(after_help = AFTER_HELP)]
pub struct Assets {
    /// Make the folder below this one [default: orchestrator/envtest in $XDG_CACHE_HOME or ~/.cache]
    #[arg(long, value_name = "DIR")]
    bin_dir: Option<PathBuf>,
}

impl Assets {
    /// Makes or repairs the folder, and prints its path.
    pub fn run(self) -> anyhow::Result<()> {
        let root = self.bin_dir.or_else(|| Some(user_cache()?.join("orchestrator/envtest")));
        let root = host::absolute(&root.context("this user has no home folder; give --bin-dir")?)?;
        let program = std::env::current_exe().context("cannot find this program's file")?;
        let kubectl = find_kubectl(&root).unwrap_or_else(|| program.clone());

        let digest = pki::jwt::digest(&format!("{}\0{}", program.display(), kubectl.display()));
        let folder = root.join(&digest[..16]);
        for (name, target) in [(ETCD, &program), (API_SERVER, &program), (KUBECTL, &kubectl)] {
            link(&folder, name, target).with_context(|| {
                format!("cannot write to {} (choose another with --bin-dir)", folder.display())
            })?;
        }
        Ok(writeln!(io::stdout(), "{}", folder.display())?)
    }
}

fn user_cache() -> Option<PathBuf> {
    let named = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
    named.filter(|path| path.is_absolute()).or_else(|| Some(std::env::home_dir()?.join(".cache")))
}

/// The first kubectl on `PATH` that is not one of our links below `root`.
fn find_kubectl(root: &Path) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path)
        .filter(|folder| folder.is_absolute() && folder.parent() != Some(root))
        .map(|folder| folder.join(KUBECTL))
        .find(|file| file.is_file() && access(file.as_path(), AccessFlags::X_OK).is_ok())
}

/// Makes a symbolic link. It is renamed into place, so that parallel calls never find it missing.
fn link(folder: &Path, name: &str, target: &Path) -> io::Result<()> {
    let path = folder.join(name);
    if path.read_link().is_ok_and(|present| present == target) {
        return Ok(());
    }

    fs::create_dir_all(folder)?;
    let temporary = folder.join(format!(".{}", uuid::Uuid::new_v4()));
    symlink(target, &temporary)?;
    fs::rename(&temporary, path).inspect_err(|_| drop(fs::remove_file(&temporary)))
}
