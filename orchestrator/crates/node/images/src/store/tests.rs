//! Images from files, and what is left of them when they go.

use serde_json::json;

use super::super::manifest::architecture;
use super::*;

fn layer(name: &str, body: &str) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    let mut header = tar::Header::new_gnu();
    header.set_size(body.len() as u64);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(1);
    builder.append_data(&mut header, name, body.as_bytes()).expect("a Vec takes bytes");
    builder.into_inner().expect("a Vec takes bytes")
}

/// An OCI layout with one image of one layer; returns the layer's digest.
fn layout(directory: &Path, annotation: Option<&str>) -> String {
    let blobs = directory.join("blobs/sha256");
    std::fs::create_dir_all(&blobs).expect("the directory is ours");
    let put = |bytes: &[u8]| {
        let digest = digest_of(bytes);
        std::fs::write(blobs.join(hex(&digest)), bytes).expect("the directory is ours");
        digest
    };
    let layer = layer("hello", "world");
    let diff_id = put(&layer);
    let config = json!({
        "architecture": architecture(), "os": "linux",
        "config": {"Cmd": ["/hello"], "Entrypoint": null, "User": "7"},
        "rootfs": {"type": "layers", "diff_ids": [diff_id]},
    })
    .to_string();
    let config_digest = put(config.as_bytes());
    let manifest = json!({
        "schemaVersion": 2,
        "config": {"digest": config_digest, "size": config.len()},
        "layers": [{"digest": diff_id, "size": layer.len()}],
    })
    .to_string();
    let mut entry = json!({
        "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "digest": put(manifest.as_bytes()), "size": manifest.len(),
    });
    if let Some(name) = annotation {
        entry["annotations"] = json!({"org.opencontainers.image.ref.name": name});
    }
    let index = json!({"schemaVersion": 2, "manifests": [entry]}).to_string();
    std::fs::write(directory.join("index.json"), index).expect("the directory is ours");
    diff_id
}

fn store() -> (tempfile::TempDir, ImageStore) {
    let dir = tempfile::tempdir().expect("a directory for the test");
    let store = ImageStore::open(dir.path().join("images")).expect("opens");
    (dir, store)
}

#[test]
fn a_layout_is_imported_run_by_its_name_and_removed() {
    let (dir, store) = store();
    let source = dir.path().join("layout");
    layout(&source, None);
    let unnamed = store.import(&source, None).expect_err("it has no name");
    assert!(unnamed.to_string().contains("NAME:TAG"), "{unnamed}");
    let imported = store.import(&source, Some("hello:1")).expect("is a good layout");
    assert_eq!(imported[0].name, "docker.io/library/hello:1");
    let reference = Reference::parse("hello:1").expect("a name");
    let image = store.find(&reference).expect("readable").expect("is there");
    let config = store.config(&image).expect("readable");
    assert_eq!((config.cmd, config.user.as_str()), (vec!["/hello".to_owned()], "7"));
    assert_eq!(store.read_file(&image, "hello").as_deref(), Some("world"));
    assert_eq!(store.list().expect("readable").len(), 4, "three are built in");

    let user = File::open(store.use_file(&image)).expect("is there");
    let held = Flock::lock(user, FlockArg::LockShared).expect("nobody else holds it");
    assert!(matches!(store.remove("hello:1"), Err(ImageError::InUse(_))));
    drop(held);
    store.remove("hello:1").expect("nobody uses it");
    assert!(matches!(store.remove("hello:1"), Err(ImageError::NotFound(_))));
    assert!(matches!(store.remove("testbox:v1"), Err(ImageError::BuiltIn(_))));
    let built_in = Reference::parse("testbox:v2").expect("a name");
    let image = store.find(&built_in).expect("readable").expect("built in");
    assert!(store.layers_dir().join(&store.layer_names(&image)[0]).join("bin/testbox").exists());
}

#[test]
fn an_archive_of_a_layout_carries_its_name() {
    let (dir, store) = store();
    let source = dir.path().join("layout");
    layout(&source, Some("registry.example:5000/team/hello:2"));
    let file = dir.path().join("image.tar.gz");
    let gzip = flate2::write::GzEncoder::new(
        File::create(&file).expect("the directory is ours"),
        flate2::Compression::fast(),
    );
    let mut builder = tar::Builder::new(gzip);
    builder.append_dir_all(".", &source).expect("packs");
    builder.into_inner().expect("packs").finish().expect("packs");
    let imported = store.import(&file, None).expect("is a good archive");
    assert_eq!(imported[0].name, "registry.example:5000/team/hello:2");
}

#[test]
fn damage_is_found_and_leaves_nothing_named() {
    let (dir, store) = store();
    let source = dir.path().join("layout");
    let diff_id = layout(&source, Some("hello:3"));
    let blob = source.join("blobs/sha256").join(hex(&diff_id));
    std::fs::write(&blob, "something else").expect("the directory is ours");
    let error = store.import(&source, None).expect_err("a blob is not what it says");
    assert!(error.to_string().contains("has digest"), "{error}");
    std::fs::remove_file(&blob).expect("the directory is ours");
    let error = store.import(&source, None).expect_err("a blob is missing");
    assert!(error.to_string().contains("is missing"), "{error}");
    std::fs::write(dir.path().join("x"), "no archive").expect("the directory is ours");
    assert!(store.import(&dir.path().join("x"), Some("x:1")).is_err());
    assert!(store.import(&dir.path().join("absent"), Some("x:1")).is_err());
    assert_eq!(store.list().expect("readable").len(), 3);
}

/// A tar archive of plain files and directories, with mode and owner, and of symbolic links.
fn archive(entries: &[(&str, u32, u64, &str)]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for (name, mode, owner, body) in entries {
        let mut header = tar::Header::new_gnu();
        header.set_mode(*mode);
        header.set_uid(*owner);
        header.set_gid(*owner);
        header.set_mtime(1);
        header.set_size(0);
        if let Some(target) = body.strip_prefix("-> ") {
            header.set_entry_type(tar::EntryType::Symlink);
            builder.append_link(&mut header, name, target).expect("a Vec takes bytes");
        } else if name.ends_with('/') {
            header.set_entry_type(tar::EntryType::Directory);
            builder.append_data(&mut header, name, io::empty()).expect("a Vec takes bytes");
        } else {
            header.set_size(body.len() as u64);
            builder.append_data(&mut header, name, body.as_bytes()).expect("a Vec takes bytes");
        }
    }
    builder.into_inner().expect("a Vec takes bytes")
}

/// What older Dockers save: a layer that repeats is a link to the first one.
fn docker_save(layers: &[&[u8]]) -> Vec<u8> {
    let ids: Vec<String> = layers.iter().map(|layer| digest_of(layer)).collect();
    let config = json!({"rootfs": {"type": "layers", "diff_ids": ids}}).to_string();
    let paths: Vec<String> = (0..layers.len()).map(|n| format!("{n}/layer.tar")).collect();
    let manifest =
        json!([{"Config": "c.json", "RepoTags": ["app:1", "app:2"], "Layers": paths}]).to_string();
    let mut builder = tar::Builder::new(Vec::new());
    let mut add = |name: &str, kind, target: &str, body: &[u8]| {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(kind);
        header.set_size(body.len() as u64);
        match target {
            "" => builder.append_data(&mut header, name, body),
            target => builder.append_link(&mut header, name, target),
        }
        .expect("a Vec takes bytes");
    };
    for (n, layer) in layers.iter().enumerate() {
        match layers.iter().position(|one| one == layer) {
            Some(first) if first < n => {
                add(&paths[n], tar::EntryType::Symlink, &format!("../{first}/layer.tar"), &[]);
            }
            _ => add(&paths[n], tar::EntryType::Regular, "", layer),
        }
    }
    add("c.json", tar::EntryType::Regular, "", config.as_bytes());
    add("manifest.json", tar::EntryType::Regular, "", manifest.as_bytes());
    builder.into_inner().expect("a Vec takes bytes")
}

#[test]
fn archives_of_docker_repeat_layers_by_links() {
    let (_dir, store) = store();
    let (one, two) = (layer("one", "1"), layer("two", "2"));
    let saved = zstd::encode_all(docker_save(&[&one, &two, &one]).as_slice(), 1);
    let saved = saved.expect("a Vec takes bytes");
    let imported = store.import_stream(saved.as_slice(), "standard input", None);
    let imported = imported.expect("is a good archive");
    let names: Vec<&str> = imported.iter().map(|one| one.name.as_str()).collect();
    assert_eq!(names, ["docker.io/library/app:1", "docker.io/library/app:2"]);
    let name = Reference::parse("app:2").expect("a name");
    let image = store.find(&name).expect("readable").expect("is there");
    assert_eq!(image.layers.len(), 3);
    assert_eq!(store.layer_names(&image), [&one, &two].map(|tar| layer_name(&digest_of(tar))));
    assert_eq!(store.read_file(&image, "two").as_deref(), Some("2"));
    assert!(!image.is_pulled());
}

#[test]
fn a_repeated_layer_counts_once_against_the_limit() {
    let name = Reference::parse("app:1").expect("a name");
    let ids = |distinct: usize| Vec::from_iter((0..600).map(|nth| (nth % distinct).to_string()));
    assert!(check_layers(&name, 600, &ids(LAYERS_MAX)).is_ok());
    assert!(check_layers(&name, 600, &ids(LAYERS_MAX + 1)).is_err());
    assert!(check_layers(&name, 599, &ids(1)).is_err());
}

#[test]
fn files_are_read_as_a_container_sees_them() {
    if !::tests::root("images::store::files_are_read_as_a_container_sees_them") {
        return;
    }
    let (dir, store) = store();
    let node = dir.path().join("node");
    std::fs::create_dir_all(node.join("private")).expect("the directory is ours");
    std::fs::write(node.join("secret"), "of the node").expect("the directory is ours");
    let own = std::os::unix::fs::PermissionsExt::from_mode(0o700);
    std::fs::set_permissions(node.join("private"), own).expect("the directory is ours");
    let away = format!("-> {}", node.display());
    let away = away.as_str();
    let base = archive(&[
        ("etc/passwd", 0o777, 0, "-> /share/users"),
        ("etc/group", 0o644, 0, "deleted"),
        ("away", 0o777, 0, away),
        ("hidden", 0o777, 0, away),
    ]);
    let above = archive(&[
        ("share/users", 0o644, 0, "root"),
        ("etc/.wh.group", 0o644, 0, ""),
        ("hidden/private/new", 0o644, 0, "new"),
    ]);
    store.import_stream(docker_save(&[&base, &above]).as_slice(), "a test", None).expect("is good");
    let name = Reference::parse("app:1").expect("a name");
    let image = store.find(&name).expect("readable").expect("is there");
    for (path, text) in [
        ("etc/passwd", Some("root")),
        ("etc/group", None),
        ("away/secret", None),
        ("hidden/secret", None),
        ("hidden/private/new", Some("new")),
    ] {
        assert_eq!(store.read_file(&image, path).as_deref(), text, "{path}");
    }
    assert_eq!(image.parents, None, "no mode comes from a directory of the node");
}

#[test]
fn a_parent_that_a_layer_does_not_describe_is_as_below() {
    if !::tests::root("images::store::a_parent_that_a_layer_does_not_describe_is_as_below") {
        return;
    }
    let (_dir, store) = store();
    let base = archive(&[
        ("tmp/", 0o1777, 0, ""),
        ("home/", 0o755, 0, ""),
        ("home/me/", 0o700, 7, ""),
        ("gone/", 0o700, 7, ""),
        ("seen/", 0o700, 7, ""),
    ]);
    let above = archive(&[
        ("tmp/report", 0o644, 0, "x"),
        ("home/me/notes", 0o644, 7, "x"),
        (".wh.gone", 0o644, 0, ""),
        ("gone/new", 0o644, 0, "x"),
        ("seen/", 0o750, 8, ""),
        ("seen/file", 0o644, 0, "x"),
    ]);
    store.import_stream(docker_save(&[&base, &above]).as_slice(), "a test", None).expect("is good");
    let name = Reference::parse("app:1").expect("a name");
    let image = store.find(&name).expect("readable").expect("is there");
    let directories = store.layer_names(&image);
    assert_eq!(directories.len(), 3, "one more than the image's own");
    // Overlayfs shows the uppermost directory's owner and mode.
    let shown = |path: &str| {
        let all = directories.iter().map(|one| store.layers_dir().join(one).join(path));
        let metadata = all.into_iter().find_map(|path| std::fs::metadata(path).ok());
        let metadata = metadata.unwrap_or_else(|| panic!("{path} is nowhere"));
        use std::os::unix::fs::MetadataExt as _;
        (metadata.mode() & 0o7777, metadata.uid())
    };
    for (path, mode, owner) in [
        ("tmp", 0o1777, 0),
        ("home/me", 0o700, 7),
        ("home", 0o755, 0),
        ("gone", 0o755, 0),
        ("seen", 0o750, 8),
    ] {
        assert_eq!(shown(path), (mode, owner), "{path}");
    }
}

#[test]
fn what_arrives_is_not_swept_before_it_has_a_name() {
    let (_dir, store) = store();
    let first = docker_save(&[&layer("one", "1")]);
    store.import_stream(first.as_slice(), "a test", None).expect("is good");
    let ingest = store.ingest().expect("may come");
    let packed = layer("two", "2");
    let id = digest_of(&packed);
    store.add_layer(packed.as_slice(), None, &id).expect("is good");
    store.remove("app:1").expect("nobody uses it");
    store.remove("app:2").expect("nobody uses it");
    assert!(store.has_layer(&id));
    drop(ingest);
    assert!(!store.has_layer(&id), "nobody named it");
    assert!(!store.has_layer(&digest_of(&layer("one", "1"))));
}

#[test]
fn a_container_that_begins_while_its_image_goes_keeps_its_files() {
    let (_dir, store) = store();
    let saved = docker_save(&[&layer("one", "1")]);
    store.import_stream(saved.as_slice(), "a test", None).expect("is good");
    let name = Reference::parse("app:1").expect("a name");
    let image = store.find(&name).expect("readable").expect("is there");
    let ingest = store.ingest().expect("may come");
    store.remove("app:1").expect("nobody uses it");
    store.remove("app:2").expect("nobody uses it");
    let user = File::open(store.use_file(&image)).expect("is not swept yet");
    let held = Flock::lock(user, FlockArg::LockShared).expect("nobody else holds it");
    drop(ingest);
    assert!(store.has_layer(&image.layers[0]), "a container reads it");
    drop(held);
    store.sweep().expect("nobody arrives");
    assert!(!store.has_layer(&image.layers[0]));
}

#[test]
fn an_image_goes_by_its_id_with_all_its_names() {
    let (_dir, store) = store();
    let saved = docker_save(&[&layer("one", "1")]);
    store.import_stream(saved.as_slice(), "a test", None).expect("is good");
    let name = Reference::parse("app:1").expect("a name");
    let image = store.find(&name).expect("readable").expect("is there");
    let id = hex(&image.config);
    assert!(matches!(store.remove_by_id(&id[..2]), Err(ImageError::NotFound(_))));
    store.remove_by_id(&id[..13]).expect("nobody uses it");
    assert_eq!(store.list().expect("readable").len(), 3, "what is built in stays");
    assert!(matches!(store.remove_by_id(&id), Err(ImageError::NotFound(_))));
}

#[test]
fn a_replaced_image_stays_while_a_container_runs_it() {
    let (_dir, store) = store();
    let name = Reference::parse("app:1").expect("a name");
    let versions = ["1", "2", "3"].map(|body| layer("one", body));
    let import = |version: &Vec<u8>| {
        let saved = docker_save(&[version]);
        store.import_stream(saved.as_slice(), "a test", Some("app:1")).expect("is good");
        store.find(&name).expect("readable").expect("is there")
    };
    let first = import(&versions[0]);
    let user = File::open(store.use_file(&first)).expect("is there");
    let _held = Flock::lock(user, FlockArg::LockShared).expect("nobody else holds it");
    let second = import(&versions[1]);
    assert_ne!(first.config, second.config);
    assert!(store.has_layer(&first.layers[0]), "a container reads it");
    let images = store.list().expect("readable");
    let old = format!("docker.io/library/app@{}", first.manifest);
    assert_eq!(images.get(&old).map(|image| &image.config), Some(&first.config));
    import(&versions[2]);
    assert!(store.has_layer(&first.layers[0]));
    assert!(!store.has_layer(&second.layers[0]), "nobody used it");
}

#[test]
fn a_digest_means_its_own_entry_before_a_tag_of_the_same_image() {
    let manifest = digest_of(b"manifest");
    let image = Image { manifest: manifest.clone(), ..Image::default() };
    let (tagged, pinned) = ("docker.io/library/app:1", format!("docker.io/library/app@{manifest}"));
    let wanted = Reference::parse(&pinned).expect("a name");
    let mut index = Index::default();
    // What is removed must be what was named: a tag may be all that is left of an import.
    for name in [tagged, &pinned] {
        index.images.insert(name.to_owned(), image.clone());
        assert_eq!(lookup(&index, &wanted).map(|(found, _)| found.as_str()), Some(name));
    }
}

#[test]
fn reading_makes_nothing() {
    let dir = tempfile::tempdir().expect("a directory for the test");
    let store = ImageStore::existing(dir.path().join("images"));
    assert!(store.list().expect("is empty").is_empty());
    assert!(matches!(store.remove("app:1"), Err(ImageError::NotFound(_))));
    assert!(!dir.path().join("images").exists());
}
