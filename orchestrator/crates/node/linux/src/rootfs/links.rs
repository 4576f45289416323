//! Resolving symbolic links as a process inside a container would.

use std::ffi::OsString;
use std::io;
use std::path::{Component, Path, PathBuf};

/// Links followed on the way to one name, as the kernel counts.
const LINKS_MAX: usize = 40;

/// Follows every symbolic link in `path`, where `link` says what a place links to. Places and the
/// result are relative to a root, which no link leaves.
pub fn follow_links(path: &Path, link: impl Fn(&Path) -> Option<PathBuf>) -> io::Result<PathBuf> {
    let mut found = PathBuf::new();
    let mut left: Vec<OsString> = components(path);
    let mut links = 0;
    while let Some(component) = left.pop() {
        if component == ".." {
            found.pop();
            continue;
        }
        let next = found.join(&component);
        let Some(target) = link(&next) else {
            found = next;
            continue;
        };
        links += 1;
        if links > LINKS_MAX {
            return Err(nix::Error::ELOOP.into());
        }
        if target.is_absolute() {
            found = PathBuf::new();
        }
        left.extend(components(&target));
    }
    Ok(found)
}

/// The components of a path, last one first.
fn components(path: &Path) -> Vec<OsString> {
    let component = |component: Component<'_>| match component {
        Component::Normal(name) => Some(name.to_owned()),
        Component::ParentDir => Some("..".into()),
        Component::CurDir | Component::RootDir | Component::Prefix(_) => None,
    };
    path.components().rev().filter_map(component).collect()
}
