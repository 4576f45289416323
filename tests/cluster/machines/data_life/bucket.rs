//! The files of a place, as somebody sees them who has the folder or the bucket's key.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use tests::world::run;

use super::lab::{Lab, Storage};

const S3: &str = "https://127.0.0.1:8333/backups";

impl Lab {
    /// The paths of all files below `place`, without that prefix.
    pub(super) fn list(&self, place: &str) -> BTreeSet<String> {
        let mut paths = BTreeSet::new();
        match self.storage {
            Storage::Folder => walk(&self.shared(place), "", &mut paths),
            Storage::S3 => {
                let xml =
                    self.curl(&[&format!("{S3}?list-type=2&max-keys=10000&prefix={place}%2F")]);
                assert!(!xml.contains("<IsTruncated>true"), "{place} has too many files");
                let start = format!("<Key>{place}/");
                let keys = xml.split(&start).skip(1).filter_map(|rest| rest.split('<').next());
                paths.extend(keys.filter(|key| !key.ends_with('/')).map(str::to_owned));
            }
        }
        paths
    }

    pub(super) fn remove(&self, place: &str, paths: &[String]) {
        self.note(&format!("{place} loses:\n{}", paths.join("\n")));
        match self.storage {
            Storage::Folder => {
                for path in paths {
                    unless_gone(fs::remove_file(self.shared(place).join(path)));
                }
            }
            Storage::S3 => {
                let urls: Vec<_> =
                    paths.iter().map(|path| format!("{S3}/{place}/{path}")).collect();
                let mut args = vec!["--request", "DELETE"];
                args.extend(urls.iter().map(String::as_str));
                self.curl(&args);
            }
        }
    }

    /// Inverts a byte in the middle of a file, which keeps its size.
    pub(super) fn rot(&self, place: &str, path: &str) {
        self.note(&format!("a byte of {place}/{path} rots"));
        let invert = |file: &Path| {
            let Some(mut bytes) = unless_gone(fs::read(file)) else { return };
            let middle = bytes.len() / 2;
            bytes[middle] ^= 0xff;
            fs::write(file, bytes).expect("the folder is ours");
        };

        match self.storage {
            Storage::Folder => invert(&self.shared(place).join(path)),
            Storage::S3 => {
                let url = format!("{S3}/{place}/{path}");
                self.curl(&["--output", "object", &url]);
                invert(&self.shared("s3/object"));
                self.curl(&["--upload-file", "object", &url]);
            }
        }
    }

    /// Copies those files of a folder that are still there, as `rsync` does with its list.
    pub(super) fn copy<'a>(&self, from: &str, to: &str, paths: impl Iterator<Item = &'a String>) {
        for path in paths {
            let Some(bytes) = unless_gone(fs::read(self.shared(from).join(path))) else {
                self.note(&format!("the copy misses {path}, which has vanished"));
                continue;
            };
            let target = self.shared(to).join(path);
            fs::create_dir_all(target.parent().expect("it is in a folder")).expect("ours");
            fs::write(target, bytes).expect("the folder is ours");
        }
    }

    fn curl(&self, args: &[&str]) -> String {
        let mut curl = self.command("curl");
        curl.current_dir(self.shared("s3"));
        curl.args(["--silent", "--show-error", "--fail", "--noproxy", "*", "--cacert", "ca.pem"]);
        curl.args(["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", "access:secret"]);
        run(curl.args(["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]).args(args))
    }
}

fn walk(folder: &Path, prefix: &str, paths: &mut BTreeSet<String>) {
    for entry in unless_gone(fs::read_dir(folder)).into_iter().flatten().flatten() {
        let path = format!("{prefix}{}", entry.file_name().display());
        if entry.path().is_dir() {
            walk(&entry.path(), &format!("{path}/"), paths);
        } else if entry.path().exists() {
            paths.insert(path);
        }
    }
}

/// The cluster deletes files of its own at any time.
fn unless_gone<T>(result: std::io::Result<T>) -> Option<T> {
    match result {
        Ok(value) => Some(value),
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(error) => panic!("the lab cannot use its own folder: {error}"),
    }
}
