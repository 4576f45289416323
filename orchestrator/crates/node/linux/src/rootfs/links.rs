//! Resolving symbolic links as a process inside a container would.

use std::ffi::OsString;
use std::io;
use std::path::{Component, Path, PathBuf};

/// The most links that are followed for one path, as in the kernel.
const LINKS_MAX: usize = 40;

/// Follows every symbolic link in `path`. `link` returns the target of a path that is a link. Its
/// arguments and the result are relative to a root, which no link leaves.
pub fn follow_links(path: &Path, link: impl Fn(&Path) -> Option<PathBuf>) -> io::Result<PathBuf> {
    let mut resolved = PathBuf::new();
    let mut remaining: Vec<OsString> = components(path);
    let mut links = 0;
    while let Some(component) = remaining.pop() {
        if component == ".." {
            resolved.pop();
            continue;
        }

        let next = resolved.join(&component);
        let Some(target) = link(&next) else {
            resolved = next;
            continue;
        };

        links += 1;
        if links > LINKS_MAX {
            return Err(nix::Error::ELOOP.into());
        }
        if target.is_absolute() {
            resolved = PathBuf::new();
        }
        remaining.extend(components(&target));
    }
    Ok(resolved)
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
