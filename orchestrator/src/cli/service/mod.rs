//! `orchestrator service`: what the packages do, for a program that Cargo installed.
//!
//! `install` copies the program to `/usr/local`, with completion and manual pages, and starts the
//! package's unit. Run again, it upgrades, and no pod restarts. `uninstall` stops the pods and
//! removes those files; settings and data stay.

mod flags;
mod unit;

use std::fs;
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, bail, ensure};
use clap::{Subcommand, ValueHint};
use clap_complete::Shell;
use nix::sys::stat::{Mode, umask};

use self::unit::{Installation, PROGRAM};
use super::manual;

const NAME: &str = "orchestrator.service";
const UNIT: &str = "/etc/systemd/system/orchestrator.service";
const SETTINGS: &str = "/etc/orchestrator/config.yaml";
/// What may hold passwords: the settings, their drop-ins, and the unit's variables.
const PRIVATE: [&str; 3] =
    [SETTINGS, "/etc/orchestrator/config.yaml.d", "/etc/default/orchestrator"];
const KUBECONFIG: &str = "/etc/orchestrator/kubeconfig";
/// Where the packages and the tarball put their unit.
const PACKAGED_UNITS: [&str; 2] = ["/usr/lib/systemd/system", "/usr/local/lib/systemd/system"];
const PAGES: &str = "/usr/local/share/man/man1";
const COMPLETIONS: [(Shell, &str); 3] = [
    (Shell::Bash, "/usr/local/share/bash-completion/completions/orchestrator"),
    (Shell::Zsh, "/usr/local/share/zsh/site-functions/_orchestrator"),
    (Shell::Fish, "/usr/local/share/fish/vendor_completions.d/orchestrator.fish"),
];

/// What can be done with the service.
#[derive(Debug, Subcommand)]
pub(super) enum Service {
    /// Run `up` as a systemd service, now and at each boot
    ///
    /// Copies this program to /usr/local/bin, with completion and manual pages. Run it again to
    /// upgrade: no pod restarts. The service keeps its kubeconfig in /etc/orchestrator/kubeconfig.
    Install {
        #[command(flatten)]
        system: System,
        /// Flags of `up`; /etc/orchestrator/config.yaml takes them too. A bare -- gives none
        /// [default: those of the last installation]
        #[arg(last = true, value_name = "FLAGS")]
        flags: Vec<String>,
    },
    /// Stop the service and its pods, and remove what `install` made. Settings and data stay
    Uninstall {
        #[command(flatten)]
        system: System,
    },
}

/// The system that has the service: the running one, or one in a directory.
#[derive(Debug, clap::Args)]
pub(super) struct System {
    /// Change the system in this directory, such as a disk image, and start or stop nothing
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    root: Option<PathBuf>,
}

impl Service {
    pub(super) fn run(&self) -> anyhow::Result<()> {
        // Every user reads the program and its manual, whatever root's own mask is.
        umask(Mode::from_bits_truncate(0o022));
        match self {
            Self::Install { system, flags } => {
                let given = std::env::args_os().any(|word| word == "--");
                install(system, given.then(|| flags::prepare(flags)).transpose()?)
            }
            Self::Uninstall { system } => uninstall(system),
        }
    }
}

fn install(system: &System, flags: Option<Vec<String>>) -> anyhow::Result<()> {
    system.require("installing the service")?;
    if let Some(unit) = system.packaged_unit() {
        bail!(
            "a package has installed the service as {}; put settings into {SETTINGS} and run: \
             systemctl enable --now orchestrator",
            unit.display()
        );
    }
    let earlier = system.installation()?;
    let source = std::env::current_exe().context("cannot find this program's file")?;
    let copied = install_program(system, &source, earlier.is_some())?;
    let earlier = earlier.unwrap_or_default();
    let installation =
        Installation { flags: flags.unwrap_or(earlier.flags), copied: copied || earlier.copied };
    for (path, content) in manual_files() {
        system.write(&path, &content, 0o644)?;
    }
    if !system.path(SETTINGS).exists() {
        system.write(SETTINGS, include_bytes!("../../../packaging/config.yaml"), 0o600)?;
    }
    PRIVATE.iter().for_each(|path| system.make_private(path));
    if let Some(flag) = flags::first_secret(&installation.flags) {
        super::print_note(&format!(
            "warning: every user of this machine can read --{flag} in the unit and the process \
             list; move it to {SETTINGS}"
        ));
    }
    system.write(UNIT, installation.to_unit().as_bytes(), 0o644)?;
    system.systemctl(&["--quiet", "enable", NAME])?;

    let flags = installation.flags.iter().map(|flag| format!(" {}", host::root::quote(flag)));
    print_line(&format!("{UNIT} runs: {PROGRAM} up{}", String::from_iter(flags)));
    print_line(&format!("Settings are in {SETTINGS}."));
    if copied {
        let source = host::root::quote(&source.to_string_lossy());
        print_line(&format!(
            "To upgrade after `cargo install`, run: sudo {source} service install"
        ));
    }
    if system.root.is_none() {
        print_line("Starting; `systemctl status orchestrator` shows the progress.");
        restart(|arguments| system.systemctl(arguments))?;
        print_line("Unless the settings name another kubeconfig, run as root:");
        print_line(&format!("  {}", advice::command!("dashboard --kubeconfig {}", KUBECONFIG)));
        print_line(&format!("  {}", advice::command!("get nodes --kubeconfig {}", KUBECONFIG)));
    }
    Ok(())
}

/// Starts the service anew, and shows what `up` has told systemd about the cluster's readiness.
fn restart(systemctl: impl Fn(&[&str]) -> anyhow::Result<()>) -> anyhow::Result<()> {
    systemctl(&["daemon-reload"])?;
    systemctl(&["restart", NAME])
        .context("the service did not start; for the cause, run: journalctl -u orchestrator")?;

    // The service runs, even if its status cannot be shown.
    let _ = systemctl(&["--no-pager", "show", "--property=StatusText", "--value", NAME]);
    Ok(())
}

/// Copies `source` to [`PROGRAM`]. Returns false if it is that file already.
fn install_program(system: &System, source: &Path, is_upgrade: bool) -> anyhow::Result<bool> {
    let target = system.path(PROGRAM);
    // A link there is replaced: it may lead to a file that others than root can change.
    let is_file = fs::symlink_metadata(&target).is_ok_and(|found| found.is_file());
    if is_file && fs::canonicalize(&target).is_ok_and(|target| target == source) {
        return Ok(false);
    }
    ensure!(
        !is_file || is_upgrade,
        "{0} exists and is another file than this program; delete it, or run: sudo {0} service install",
        target.display()
    );
    let program = fs::read(source).with_context(|| format!("cannot read {}", source.display()))?;
    system.write(PROGRAM, &program, 0o755)?;
    Ok(true)
}

fn uninstall(system: &System) -> anyhow::Result<()> {
    system.require("uninstalling the service")?;
    let Some(installation) = system.installation()? else {
        if let Some(unit) = system.packaged_unit() {
            bail!("a package has installed the service as {}; remove the package", unit.display());
        }
        print_line("The service is not installed.");
        return Ok(());
    };
    if system.root.is_none() {
        // As a program of its own, so that it reads the settings as it always does.
        let mut down = Command::new("/proc/self/exe");
        down.arg("down").args(installation.flags_of_down()).env_remove("ORCHESTRATOR_DATA_DIR");
        let status = down.status().context("cannot run `down`")?;
        ensure!(status.success(), "`down` failed, so the service stays installed");
        system.systemctl(&["stop", NAME])?;
    }
    system.systemctl(&["--quiet", "disable", NAME])?;
    manual_files().try_for_each(|(path, _)| system.remove(&path))?;
    if installation.copied {
        system.remove(PROGRAM)?;
    }
    system.remove(UNIT)?;
    if system.root.is_none() {
        system.systemctl(&["daemon-reload"])?;
    }

    let mut installed = advice::Selection::default();
    for (flag, value) in installation.flags_of_down().filter_map(|flag| flag.split_once('=')) {
        installed.add(flag, value);
    }
    print_line(&format!("The service is removed. {SETTINGS} and the data stay."));
    print_line(&format!("To delete the data, run: {}", installed.command("down --purge", &[])));
    Ok(())
}

/// The manual pages and the completion scripts, by their paths.
fn manual_files() -> impl Iterator<Item = (String, Vec<u8>)> {
    let pages = manual::pages().into_iter().map(|(name, page)| (format!("{PAGES}/{name}"), page));
    pages.chain(COMPLETIONS.map(|(shell, path)| (path.into(), manual::completion_script(shell))))
}

impl System {
    /// The running system needs root and systemd. `action` completes "… needs root".
    fn require(&self, action: &str) -> anyhow::Result<()> {
        if self.root.is_some() {
            return Ok(());
        }
        // The test of sd_booted(3).
        ensure!(
            Path::new("/run/systemd/system").is_dir(),
            "{action} needs systemd, which is not this machine's init system; have the init \
             system run `up` with your flags, and stop it by SIGTERM to that process alone"
        );
        host::root::require(action)
    }

    fn path(&self, path: &str) -> PathBuf {
        self.root.as_deref().unwrap_or_else(|| Path::new("/")).join(path.trim_start_matches('/'))
    }

    fn packaged_unit(&self) -> Option<PathBuf> {
        PACKAGED_UNITS.iter().map(|dir| self.path(dir).join(NAME)).find(|unit| unit.exists())
    }

    /// What an earlier `install` did. Somebody else's unit is an error.
    fn installation(&self) -> anyhow::Result<Option<Installation>> {
        let path = self.path(UNIT);
        let unit = match fs::read_to_string(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            unit => unit.with_context(|| format!("cannot read {}", path.display()))?,
        };
        Installation::of_unit(&unit).map(Some).with_context(|| {
            format!("{} was not written by `service install`; move it away first", path.display())
        })
    }

    /// Replaces a file as a whole, so that a program that runs from it goes on.
    fn write(&self, path: &str, content: &[u8], mode: u32) -> anyhow::Result<()> {
        let path = self.path(path);
        let dir = path.parent().expect("the paths name files");
        let made = fs::DirBuilder::new().recursive(true).mode(0o755).create(dir);
        made.and_then(|()| base::file::write_atomic(&path, content, mode))
            .with_context(|| format!("cannot write {}", path.display()))
    }

    /// Takes all rights from others. The group keeps its own, which an administrator may have given.
    fn make_private(&self, path: &str) {
        let path = self.path(path);
        if let Ok(mode) = fs::metadata(&path).map(|found| found.permissions().mode())
            && let Err(error) =
                fs::set_permissions(&path, fs::Permissions::from_mode(mode & !0o007))
        {
            super::print_note(&format!("warning: cannot make {} private: {error}", path.display()));
        }
    }

    fn remove(&self, path: &str) -> anyhow::Result<()> {
        let path = self.path(path);
        match fs::remove_file(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed.with_context(|| format!("cannot remove {}", path.display())),
        }
    }

    fn systemctl(&self, arguments: &[&str]) -> anyhow::Result<()> {
        let mut command = Command::new("systemctl");
        if let Some(root) = &self.root {
            command.arg("--root").arg(root);
        }
        let status = command.args(arguments).status().context("cannot run systemctl")?;
        ensure!(status.success(), "`systemctl {}` failed", arguments.join(" "));
        Ok(())
    }
}

/// A closed pipe is no reason to stop half way.
fn print_line(line: &str) {
    let _ = writeln!(std::io::stdout(), "{line}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_that_cannot_be_shown_fails_no_start() {
        for (failing, succeeds) in [("daemon-reload", false), ("restart", false), ("show", true)] {
            let result = restart(|arguments| {
                ensure!(!arguments.contains(&failing), "{failing} failed");
                Ok(())
            });
            assert_eq!(result.is_ok(), succeeds, "{failing}");
        }
    }
}
