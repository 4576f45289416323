//! The command line: what can be typed, and how an answer or an error is shown.
//!
//! `grammar` lists the sub-commands and `args` their flags; this file sends each to the module that
//! does the work. An error is one line on standard error that names the thing and, where there is one,
//! the way out. Exit codes: 0 done, 1 refused or failed, 2 the command line itself was wrong.

pub mod args;
mod deprecated;
pub mod env;
mod grammar;
pub mod image;
mod init;
mod manual;
mod service;

pub use logging;
pub use up::root;

use std::ffi::OsString;
use std::io::Write as _;
use std::process::ExitCode;

use clap::Parser as _;

use grammar::{Args, Command};
use up::standalone;

/// Runs the sub-command named by the process's arguments.
pub fn main() -> ExitCode {
    if init::is_needed() {
        return init::run().inspect_err(print_error).unwrap_or(ExitCode::FAILURE);
    }
    let args = match Args::try_parse() {
        Ok(args) => args,
        // Help and version are "errors" of the parser too: it knows where each is printed.
        Err(error) if !error.use_stderr() => {
            let _ = error.print();
            return ExitCode::SUCCESS;
        }
        Err(error) => {
            let _ = writeln!(std::io::stderr(), "{}", one_line(&error.to_string()));
            return ExitCode::from(2);
        }
    };
    match run(args.command) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            print_error(&error);
            ExitCode::FAILURE
        }
    }
}

/// The hidden role that holds one pod's containers. No thread may exist when this is called.
pub fn shim(args: Vec<OsString>) -> ExitCode {
    shim::main(args)
}

fn run(command: Command) -> anyhow::Result<()> {
    match command {
        Command::Up { args, options } => up::run_with(*args, &options),
        Command::Down(args) => up::down::run(&args),
        Command::Env(args) => env::run(&args),
        Command::Image(command) => image::run(&command),
        Command::Apiserver(args) => standalone::apiserver(&args),
        Command::Scheduler(args) => standalone::scheduler(&args),
        Command::Controllers(args) => standalone::controllers(&args),
        Command::Kubelet { args, options } => standalone::kubelet_with(&args, &options),
        Command::Proxy(args) => standalone::proxy(&args),
        Command::Dns(args) => standalone::dns(&args),
        Command::Ingress(args) => standalone::ingress(&args),
        Command::CloudController(args) => standalone::cloud_controller(&args),
        Command::Shim(_) => anyhow::bail!("the shim role is started by the kubelet only"),
        Command::Service(service) => service.run(),
        Command::Completion(completion) => completion.run(),
        Command::Man(man) => man.run(),
        Command::Version => version(),
    }
}

fn version() -> anyhow::Result<()> {
    writeln!(std::io::stdout(), "orchestrator {}", env!("CARGO_PKG_VERSION"))?;
    Ok(())
}

/// The parser's error in one line, without its usage outline: the error, the flags it concerns, its
/// tips.
fn one_line(text: &str) -> String {
    let message = text.split("\n\nUsage:").next().unwrap_or(text);
    let message = message.split("\n\nFor more information").next().unwrap_or(message);
    let words: Vec<&str> = message.split_whitespace().collect();
    format!("{} (--help tells more)", words.join(" "))
}

/// One line, causes joined by colons, whatever the depth of the chain.
fn print_error(error: &anyhow::Error) {
    let _ = writeln!(std::io::stderr(), "error: {error:#}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bad_command_line_is_one_line() {
        for (words, says) in [
            (&["up", "--frob"][..], "error: unexpected argument '--frob' found"),
            (&["up", "--api-port", "x"], "invalid value 'x' for '--api-port <PORT>'"),
            (&["image", "rm"], "required arguments were not provided: <NAME>"),
            (&["down", "--purg"], "a similar argument exists: '--purge'"),
        ] {
            let words = ["orchestrator"].iter().chain(words);
            let error = Args::try_parse_from(words).expect_err("it is wrong").to_string();
            let line = one_line(&error);
            assert!(line.contains(says), "{line}");
            assert!(!line.contains('\n') && !line.contains("Usage"), "{line}");
        }
    }
}
