//! The two spellings of a sysctl's name, as sysctl.d(5) defines them.
//!
//! The first separator tells the spelling. The other character belongs to a part of the name, so
//! `net/ipv4/conf/eth0.100/rp_filter` and `net.ipv4.conf.eth0/100.rp_filter` are the same sysctl.

use std::io;
use std::path::PathBuf;

/// Spells a name with dots between its parts.
pub fn dotted(name: &str) -> String {
    if name.chars().find(|c| matches!(c, '.' | '/')) != Some('/') {
        return name.to_owned();
    }
    Vec::from_iter(name.split('/').map(|part| part.replace('.', "/"))).join(".")
}

/// The file of a sysctl in either spelling.
pub fn path(name: &str) -> io::Result<PathBuf> {
    let mut path = PathBuf::from("/proc/sys");
    for part in dotted(name).split('.') {
        let part = part.replace('/', ".");
        // Sysctls are allowed by prefix, so no name may lead out of the directory of its prefix.
        if part == ".." {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "invalid name"));
        }
        path.push(part);
    }
    Ok(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dot_in_the_name_of_an_interface_is_kept() {
        for name in ["net/ipv4/conf/eth0.100/rp_filter", "net.ipv4.conf.eth0/100.rp_filter"] {
            assert_eq!(dotted(name), "net.ipv4.conf.eth0/100.rp_filter");
            let file = path(name).expect(name);
            assert_eq!(file.to_str(), Some("/proc/sys/net/ipv4/conf/eth0.100/rp_filter"));
        }
    }

    #[test]
    fn no_name_leads_to_a_parent_directory() {
        for name in ["net/../vm/swappiness", "net.//.vm.swappiness"] {
            path(name).expect_err(name);
        }
    }
}
