//! The keys under which host names and wildcards are looked up. Pure.

/// The longest name in the DNS.
const NAME_BYTES_MAX: usize = 253;

/// Ends every [`certificate_key`]. No host name has a slash.
pub(crate) const CERTIFICATE_SUFFIX: &str = "/tls";

/// A wildcard is keyed without its `*`. So of two keys that cover a host, the longer is the more
/// specific.
pub fn host_key(host: &str) -> &str {
    host.trim_start_matches('*')
}

/// The key whose owner supplies other namespaces with the certificate for a host or a wildcard.
pub fn certificate_key(host: &str) -> String {
    format!("{}{CERTIFICATE_SUFFIX}", host_key(host))
}

/// The keys of a host, of all wildcards that cover it, and of any host: the most specific first.
pub(crate) fn covering_keys(host: &str) -> impl Iterator<Item = &str> {
    let wildcards = host.match_indices('.').map(|(dot, _)| &host[dot..]);
    [host].into_iter().chain(wildcards).filter(|key| key.len() <= NAME_BYTES_MAX).chain([""])
}

pub fn wider_keys(key: &str) -> impl Iterator<Item = &str> {
    covering_keys(key).filter(move |wider| wider.len() < key.len())
}
