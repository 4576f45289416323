//! The files that the browser loads.

use std::path::PathBuf;

use bytes::Bytes;

/// By path, such as `/assets/index.html`.
const EMBEDDED: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/assets.rs"));

pub(crate) enum Assets {
    Embedded,
    Folder(PathBuf),
}

impl Assets {
    /// The content and media type for a request's path. Every address of a page gets `index.html`.
    pub(crate) fn get(&self, path: &str) -> Option<(Bytes, &'static str)> {
        let path = if path.starts_with("/assets/") { path } else { "/assets/index.html" };
        let media = match path.rsplit_once('.')?.1 {
            "html" => "text/html; charset=utf-8",
            "js" => "text/javascript; charset=utf-8",
            "css" => "text/css; charset=utf-8",
            "svg" => "image/svg+xml",
            _ => return None,
        };
        let content = match self {
            Self::Embedded => Bytes::from_static(EMBEDDED.iter().find(|file| file.0 == path)?.1),
            Self::Folder(_) if path.contains("..") || path.contains("//") => return None,
            Self::Folder(folder) => {
                std::fs::read(folder.join(path.strip_prefix("/assets/")?)).ok()?.into()
            }
        };
        Some((content, media))
    }
}
