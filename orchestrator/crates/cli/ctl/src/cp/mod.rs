//! `cp`: copies files to and from a container, by running `tar` there.
//!
//! A thread makes or unpacks the archive, and a pipe connects it to the session. `extract` unpacks
//! without trusting the container.

mod extract;

use std::fs::File;
use std::io::{self, ErrorKind, PipeWriter};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use user_client::{Client, Options};

use crate::exec::{Container, Streams, choose, exit_code};
use crate::flags::GoFlag as _;

const EXAMPLES: &str = "\
A path in a pod is [NAMESPACE/]POD:PATH, and the image must have `tar`. A folder is copied with all
that is in it. Nothing that a pod sends is written outside DEST, and its symbolic links are left out.

Examples:
  orchestrator cp dump.sql db-0:/tmp/
  orchestrator cp shop/web-0:/var/log/app logs -c app";

/// Copy files and folders to or from a container
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// What is copied
    #[arg(value_name = "SOURCE")]
    source: String,
    /// Its new path
    #[arg(value_name = "DEST")]
    destination: String,
    /// The container [default: that of the annotation kubectl.kubernetes.io/default-container, or
    /// the first]
    #[arg(short, long, value_name = "NAME")]
    container: Option<String>,
    /// In the container, give the files its user and the modes of its umask
    #[arg(long, switch())]
    no_preserve: bool,
    #[command(flatten)]
    pub(crate) options: Options,
}

impl Args {
    pub(crate) async fn run(self) -> Result<ExitCode> {
        let ((place, remote), local, is_upload) =
            match (self.source.split_once(':'), self.destination.split_once(':')) {
                (None, Some(remote)) => (remote, &self.source, true),
                (Some(remote), None) => (remote, &self.destination, false),
                (None, None) => bail!("one of src or dest must be a remote file specification"),
                _ => bail!("one of src or dest must be a local file specification"),
            };
        let mut options = self.options.clone();
        let (namespace, name) = place.split_once('/').unwrap_or(("", place));
        ensure!(
            !name.is_empty() && !name.contains('/'),
            "filespec must match the canonical format: [[namespace/]pod:]file/path"
        );
        ensure!(!remote.is_empty() && !local.is_empty(), "filepath can not be empty");
        ensure!(
            !is_upload || Path::new(local).exists(),
            "{local} doesn't exist in local filesystem"
        );
        if !namespace.is_empty() {
            options.namespace = Some(namespace.to_owned());
        }
        let client = Client::connect(&options).await?;
        let (pod, _) = choose::pod(&client, name, Duration::ZERO).await?;
        let container = Container::for_exec(&client, &pod, self.container.as_deref(), false)?;
        let code = match is_upload {
            true => self.upload(&container, local, remote).await?,
            false => download(&container, remote, local).await?,
        };
        Ok(exit_code(code))
    }

    async fn upload(&self, container: &Container<'_>, local: &str, remote: &str) -> Result<u8> {
        let (folder, name) = match remote.ends_with('/') || is_folder(container, remote).await? {
            true => (remote, split(local).1),
            false => split(remote),
        };
        let mut command = vec!["tar", "-xmf", "-", "-C", folder];
        if self.no_preserve {
            command.extend(["--no-same-permissions", "--no-same-owner"]);
        }
        let session = container.connect(&command, true, false).await?;
        let (reader, writer) = io::pipe()?;
        let source = PathBuf::from(local);
        let name = name.to_owned();
        let packing = std::thread::spawn(move || pack(&source, &name, writer));
        let code = session.run(Streams { input: reader.into(), ..Streams::standard()? }).await?;
        match packing.join().expect("packing does not panic") {
            // `tar` has ended, and its exit code says whether it has had all.
            Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(code),
            packed => packed.map(|()| code).with_context(|| format!("cannot read {local}")),
        }
    }
}

async fn download(container: &Container<'_>, remote: &str, local: &str) -> Result<u8> {
    let (folder, name) = split(remote);
    let member = format!("./{name}");
    let command = ["tar", "-cf", "-", "-C", folder, &member];
    let session = container.connect(&command, false, false).await?;
    let (mut reader, writer) = io::pipe()?;
    let root = PathBuf::from(name);
    let destination = PathBuf::from(local);
    let unpacking = std::thread::spawn(move || extract::all(&mut reader, &root, &destination));
    let ended = session.run(Streams { output: writer.into(), ..Streams::standard()? }).await;
    // Each failure causes the other, so both are told. Neither is that of a closed standard output.
    match (ended, unpacking.join().expect("unpacking does not panic")) {
        (Ok(code), Ok(())) => Ok(code),
        (Err(error), Ok(())) | (Ok(_), Err(error)) => Err(anyhow!("{error:#}")),
        (Err(session), Err(unpacking)) => bail!("{unpacking:#} ({session:#})"),
    }
}

/// In an image without `test`, nothing is taken for a folder.
async fn is_folder(container: &Container<'_>, path: &str) -> Result<bool> {
    let session = container.connect(&["test", "-d", path], false, false).await?;
    Ok(session.run(Streams::standard()?).await.is_ok_and(|code| code == 0))
}

/// Writes an archive in which `source` has the path `name`.
fn pack(source: &Path, name: &str, pipe: PipeWriter) -> io::Result<()> {
    let mut archive = tar::Builder::new(pipe);
    archive.follow_symlinks(false);
    // BusyBox cannot read sparse members.
    archive.sparse(false);
    if source.is_dir() {
        archive.append_dir_all(name, source)?;
    } else {
        archive.append_file(name, &mut File::open(source)?)?;
    }
    archive.finish()
}

/// A path's folder and its last part. A path such as `/` or `a/.` is a folder, with an empty part.
fn split(path: &str) -> (&str, &str) {
    let trimmed = path.trim_end_matches('/');
    match trimmed.rsplit_once('/').unwrap_or((".", trimmed)) {
        (_, "" | "." | "..") => (path, ""),
        ("", name) => ("/", name),
        (folder, name) => (folder, name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_has_a_folder_and_a_last_part() {
        for (path, parts) in [
            ("a", (".", "a")),
            ("/a", ("/", "a")),
            ("../a/b//", ("../a", "b")),
            ("/", ("/", "")),
            ("a/.", ("a/.", "")),
            ("..", ("..", "")),
        ] {
            assert_eq!(split(path), parts, "{path}");
        }
    }
}
