//! Which hosts, origins, paths and media types the dashboard accepts.

pub(crate) use streams::local::is_local_host;

/// The pages load nothing but our own files, and cannot turn text into markup.
pub(crate) const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; \
    style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; \
    frame-ancestors 'none'; require-trusted-types-for 'script'";

/// Whether a page of `origin` was loaded from `host`.
pub(crate) fn is_same_origin(origin: &str, host: &str) -> bool {
    origin.split_once("://").is_some_and(|(_, authority)| authority.eq_ignore_ascii_case(host))
}

/// Whether a path with its query leads to the API itself, and not through it to a pod or node.
pub(crate) fn is_api_path(path: &str) -> bool {
    let path = path.split('?').next().unwrap_or_default();
    let path = percent_encoding::percent_decode_str(path).decode_utf8_lossy();
    let segments = Vec::from_iter(path.trim_end_matches('/').split('/'));
    let ["", segments @ ..] = segments.as_slice() else { return false };
    let resource = match segments {
        _ if segments.iter().any(|segment| matches!(*segment, "" | "." | "..")) => return false,
        ["api", _, rest @ ..] | ["apis", _, _, rest @ ..] => rest,
        ["api" | "apis" | "version" | "openapi" | "readyz" | "orchestrator", ..] => return true,
        _ => return false,
    };
    let resource = resource.strip_prefix(&["watch"]).unwrap_or(resource);
    let resource = match resource {
        ["namespaces", _, rest @ ..] => rest,
        all => all,
    };
    !matches!(resource, ["proxy", ..] | [_, _, "proxy" | "exec" | "attach" | "portforward", ..])
}

/// The media type under which an answer of the API is passed on: never one that a browser runs.
pub(crate) fn harmless_media(media: &str) -> &'static str {
    match media.split(';').next().unwrap_or_default().trim() {
        "application/json" => "application/json",
        "application/yaml" => "application/yaml",
        _ => "text/plain; charset=utf-8",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_and_localhost_are_hosts() {
        for host in ["localhost:8090", "127.0.0.1:1", "[::1]:8090", "192.0.2.1"] {
            assert!(is_local_host(host), "{host}");
        }
        for host in ["example.com:8090", "localhost.example.com", "127.0.0.1.example.com", ""] {
            assert!(!is_local_host(host), "{host}");
        }
        assert!(is_same_origin("http://localhost:8090", "localhost:8090"));
        assert!(!is_same_origin("http://localhost:8091", "localhost:8090"));
        assert!(!is_same_origin("null", "localhost:8090"));
    }

    #[test]
    fn objects_may_be_named_proxy_but_nothing_is_proxied() {
        for path in [
            "/apis",
            "/api/v1/namespaces/proxy/pods/proxy/log?container=proxy",
            "/api/v1/namespaces/proxy",
            "/apis/apps/v1/namespaces/a/deployments/proxy",
            "/orchestrator/v1/logs?grep=../x",
        ] {
            assert!(is_api_path(path), "{path}");
        }
        for path in [
            "/api/v1/namespaces/a/pods/b/proxy/",
            "/api/v1/namespaces/a/services/b:80%2F%70roxy",
            "/api/v1/nodes/a/proxy/pods",
            "/api/v1/watch/nodes/a/proxy",
            "/api/v1/proxy/nodes/a",
            "/api/v1/namespaces/a/pods/b/exec?command=sh",
            "/version/../api/v1/nodes/a/proxy",
            "//example.com/api",
            "http://example.com/api",
            "/logs/syslog",
        ] {
            assert!(!is_api_path(path), "{path}");
        }
    }
}
