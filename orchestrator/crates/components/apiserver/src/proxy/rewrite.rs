//! Links that lead to a backend's own root, rewritten to lead through the proxy. *Pure.*

use std::sync::LazyLock;

use regex::bytes::{Captures, Regex};

/// The attributes that hold a URL.
const LINKS: [&str; 13] = [
    "action",
    "background",
    "cite",
    "codebase",
    "data",
    "formaction",
    "href",
    "icon",
    "longdesc",
    "manifest",
    "poster",
    "src",
    "usemap",
];

/// A comment, a script with its text, or another start tag; the tags are captured.
static TAG: LazyLock<Regex> = LazyLock::new(|| {
    let inside = r#"(?:"[^"]*"|'[^']*'|[^'">])*(?:>|$)"#;
    let pattern =
        format!(r"(?is-u)<!--.*?(?:-->|$)|(<script\b{inside}).*?(?:</script|$)|(<[a-z]{inside})");
    Regex::new(&pattern).expect("the pattern is fixed")
});
static ATTRIBUTE: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r#"(?-u)([^\s=]+)\s*=\s*(?:"([^"]*)"|'([^']*)'|([^\s>]+))"#)
        .expect("the pattern is fixed")
});

pub(super) struct Rewriter<'a> {
    /// The path of the proxy, without a slash at its end.
    pub(super) prefix: &'a str,
    /// The hosts by which a backend may refer to itself.
    pub(super) hosts: [String; 2],
}

impl Rewriter<'_> {
    /// `None` for a URL that stays: a relative one, or one of another host.
    pub(super) fn url(&self, url: &str) -> Option<String> {
        let path =
            match ["http://", "https://", "//"].iter().find_map(|start| url.strip_prefix(start)) {
                Some(rest) => self.hosts.iter().find_map(|host| rest.strip_prefix(host))?,
                None => url,
            };
        let prefix = if path.starts_with(self.prefix) { "" } else { self.prefix };
        path.starts_with('/').then(|| format!("{prefix}{path}"))
    }

    /// All but the links stays byte for byte.
    pub(super) fn page(&self, page: &[u8]) -> Vec<u8> {
        let mut rewritten = Vec::with_capacity(page.len());
        let mut copied = 0;
        for tag in TAG.captures_iter(page).filter_map(|found| found.get(1).or_else(|| found.get(2)))
        {
            for attribute in ATTRIBUTE.captures_iter(tag.as_bytes()) {
                let Some((span, url)) = self.link(&attribute) else { continue };
                rewritten.extend_from_slice(&page[copied..tag.start() + span.start]);
                rewritten.extend_from_slice(url.as_bytes());
                copied = tag.start() + span.end;
            }
        }
        rewritten.extend_from_slice(&page[copied..]);
        rewritten
    }

    fn link(&self, attribute: &Captures<'_>) -> Option<(std::ops::Range<usize>, String)> {
        LINKS.iter().find(|name| name.as_bytes().eq_ignore_ascii_case(&attribute[1]))?;
        let value = attribute.iter().skip(2).flatten().next()?;
        Some((value.range(), self.url(str::from_utf8(value.as_bytes()).ok()?)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_links_to_the_backends_root_change() {
        let rewriter = Rewriter { prefix: "/p", hosts: ["pod:80".into(), "api".into()] };
        let page = |text: &str| String::from_utf8(rewriter.page(text.as_bytes())).expect("is text");
        assert_eq!(page(r#"é<A title="a>b" HREF="/x?y">"#), r#"é<A title="a>b" HREF="/p/x?y">"#);
        assert_eq!(page("<img src=http://pod:80/i>"), "<img src=/p/i>");
        assert_eq!(
            page("<script src='/s'>'<a href=/x>'</script>"),
            "<script src='/p/s'>'<a href=/x>'</script>"
        );
        let kept =
            "<a href=x><a href=//api.org/><a href=/p/x title=/t> href=/x <!-- <a href=/x> -->";
        assert_eq!(page(kept), kept);
    }
}
