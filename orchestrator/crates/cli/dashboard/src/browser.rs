//! Opens an address in the user's browser.

use std::process::Stdio;

use tokio::process::Command;

/// Starts `$BROWSER` or the desktop's choice. The error says why there is none.
pub(crate) fn open(url: &str) -> Result<(), String> {
    let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    let has_desktop = variable("DISPLAY").or_else(|| variable("WAYLAND_DISPLAY")).is_some();
    let program = match variable("BROWSER") {
        Some(program) => program,
        None if variable("SUDO_USER").is_some() => {
            return Err("no browser is started under sudo".into());
        }
        None if has_desktop => "xdg-open".to_owned(),
        None => return Err("this terminal has no desktop; see --help for ssh".into()),
    };
    let mut command = Command::new(&program);
    // In a group of its own, so that Ctrl-C for the dashboard leaves the browser open.
    command.arg(url).process_group(0);
    let started = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
    started.map(drop).map_err(|error| format!("{program} does not start: {error}"))
}
