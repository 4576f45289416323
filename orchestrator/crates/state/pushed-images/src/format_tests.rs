//! What the first release with a registry has stored must still be read.
//!
//! `testdata/format-1` is never renewed. A master wrote it for one push of `team/shop:v1` to the
//! namespace `default`: an index of one image. `records.txt` has the store's keys with their values.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::BodyExt as _;

use crate::contents::Name;
use crate::disk::Disk;
use crate::manifest::Manifest;
use crate::records::{Snapshot, record_key};
use registry::key;
use store_client::Entry;

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/format-1");

fn entry(line: &str) -> Entry {
    let (key, value) = line.split_once(' ').unwrap_or((line, ""));
    let [key, value] = [key, value].map(|text| Bytes::from(text.to_owned()));
    Entry { key, value, create_revision: 1, mod_revision: 1, version: 1, lease: 0 }
}

#[tokio::test]
async fn the_first_format_is_read_and_still_written() {
    let records = std::fs::read_to_string(Path::new(FOLDER).join("records.txt")).unwrap();
    let entries = Vec::from_iter(records.lines().map(entry));
    assert_eq!(entries[0].key, key::IMAGES_IN_USE);
    let (namespace, prefix) = key::parse_images_of(&entries[1].key).unwrap();
    assert_eq!(namespace, "default");
    let snapshot = Snapshot::of(&entries, 1).unwrap();
    let contents = &snapshot.repositories["team/shop"];
    assert_eq!(contents.reachable(vec![contents.tags["v1"].clone()]).len(), 4);
    assert_eq!(contents.unreachable(Vec::new()), []);

    // A damaged file would be removed, so the test reads a copy.
    let copy = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(copy.path().join("blobs/sha256")).unwrap();
    for file in std::fs::read_dir(Path::new(FOLDER).join("pushed-images/blobs/sha256")).unwrap() {
        let file = file.unwrap();
        std::fs::copy(file.path(), copy.path().join("blobs/sha256").join(file.file_name()))
            .unwrap();
    }
    let disk = Arc::new(Disk::open(copy.path().to_owned(), Box::new(|| 0)));
    assert_eq!(disk.list().unwrap(), snapshot.content());
    for name in contents.revisions.keys() {
        let key = record_key(&key::image_repository(prefix, "team/shop"), name);
        let stored = entries.iter().find(|entry| entry.key == key).expect("the key is the same");
        let Some(blob) = contents.blob(name) else { continue };
        let body = disk.read(&blob, None).await.unwrap().expect("the file is found");
        let text = body.collect().await.expect("it has its digest").to_bytes();
        if matches!(name, Name::Manifest(_)) {
            let record = Manifest::parse(&text, "").unwrap().record(blob.size);
            assert_eq!(stored.value, serde_json::json!(record).to_string());
        }
    }
}
