//! Lists the files of `assets/`, for `src/assets.rs` to embed.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=assets");
    let mut files = Vec::new();
    list(Path::new("assets"), &mut files)?;
    files.sort();
    let mut code = String::from("&[\n");
    for file in files {
        let path = format!("/{}", file.display());
        let source = format!("concat!(env!(\"CARGO_MANIFEST_DIR\"), {path:?})");
        let _ = writeln!(code, "({path:?}, include_bytes!({source})),");
    }
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets OUT_DIR"));
    fs::write(out.join("assets.rs"), code + "]")
}

fn list(folder: &Path, files: &mut Vec<PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        match path.extension().and_then(|extension| extension.to_str()) {
            _ if path.is_dir() => list(&path, files)?,
            Some("html" | "js" | "css" | "svg") => files.push(path),
            _ => {}
        }
    }
    Ok(())
}
