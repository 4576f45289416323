//! Pods with images from archives and from a mock registry.

use std::collections::BTreeMap;
use std::sync::Arc;

use ::images::{ImageStore, Reference};
use api::kinds::{EVENT, SECRET};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use registry::ListOptions;
use sha2::{Digest, Sha256};

use super::*;

/// The registry's content by path, served to the user `me` with the password `secret`.
type Content = BTreeMap<String, Vec<u8>>;

fn digest(bytes: &[u8]) -> String {
    let hex = Sha256::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    format!("sha256:{hex}")
}

/// The built-in program as an image of another name.
fn image(node: &Node) -> Content {
    // The kubelet may not have come so far yet.
    let store = ImageStore::open(node.dir.path().join("images")).expect("opens");
    let testbox = Reference::parse("testbox").expect("a name");
    let testbox = store.find(&testbox).expect("readable").expect("is built in");
    let layer = store.layers_dir().join(&store.layer_names(&testbox)[0]);
    let mut builder = tar::Builder::new(Vec::new());
    builder.append_path_with_name(layer.join("bin/testbox"), "bin/testbox").expect("is there");
    let layer = builder.into_inner().expect("a Vec takes bytes");
    let config = json!({
        "config": {"Entrypoint": ["/bin/testbox"], "Cmd": ["http"]},
        "rootfs": {"type": "layers", "diff_ids": [digest(&layer)]},
    })
    .to_string();
    let part = |bytes: &[u8]| json!({"digest": digest(bytes), "size": bytes.len()});
    let manifest = json!({
        "schemaVersion": 2, "config": part(config.as_bytes()), "layers": [part(&layer)],
    })
    .to_string();
    let blob = |bytes: Vec<u8>| (format!("/v2/team/app/blobs/{}", digest(&bytes)), bytes);
    let manifest = ("/v2/team/app/manifests/1".to_owned(), manifest.into_bytes());
    BTreeMap::from([blob(layer), blob(config.into_bytes()), manifest])
}

async fn registry(content: Content) -> String {
    let listener = TcpListener::bind(("127.0.0.1", 0)).await.expect("a port");
    let address = listener.local_addr().expect("is bound").to_string();
    let content = Arc::new(content);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(answer(stream, Arc::clone(&content)));
        }
    });
    address
}

async fn answer(mut stream: TcpStream, content: Arc<Content>) {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let Ok(byte) = stream.read_u8().await else { return };
        head.push(byte);
    }
    let head = String::from_utf8(head).expect("requests are text");
    let path = head.split(' ').nth(1).unwrap_or_default();
    let login = format!("authorization: Basic {}", STANDARD.encode("me:secret"));
    let (status, body) = match content.get(path) {
        _ if !head.contains(&login) => ("401 Unauthorized", &[][..]),
        Some(bytes) => ("200 OK", bytes.as_slice()),
        None => ("404 Not Found", &[][..]),
    };
    let wanted = "www-authenticate: Basic realm=\"mock\"\r\nconnection: close";
    let length = body.len();
    let head = format!("HTTP/1.1 {status}\r\n{wanted}\r\ncontent-length: {length}\r\n\r\n");
    let _ = stream.write_all(&[head.as_bytes(), body].concat()).await;
}

impl Node {
    /// Waits for an event with that reason and a message that begins so.
    async fn wait_for_event(&self, reason: &str, message: &str) {
        let begun = Instant::now();
        loop {
            let events = self.registry.list(&EVENT, Some("default"), &ListOptions::default()).await;
            let events = events.expect("can be listed").items;
            let is_expected = |event: &Object| {
                event.text("/reason") == Some(reason)
                    && event.text("/message").is_some_and(|text| text.starts_with(message))
            };
            if events.iter().any(is_expected) {
                return;
            }
            assert!(begun.elapsed() < WAIT_TIMEOUT, "no {reason}: {message}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

#[test]
fn a_pod_pulls_with_its_secret_and_others_do_not_share_it() {
    in_private_network(|| async {
        let node = Node::start("pull").await;
        let content = image(&node);
        let target = digest(&content["/v2/team/app/manifests/1"]);
        let host = registry(content).await;
        let auth = json!({"auths": {host.as_str(): {"username": "me", "password": "secret"}}});
        let key = Key::namespaced("default", "login");
        let mut secret = Object::new(&SECRET, &key);
        secret.set("/type", "kubernetes.io/dockerconfigjson");
        secret.set("/data", json!({".dockerconfigjson": STANDARD.encode(auth.to_string())}));
        let made = node.registry.create(&actor(), &SECRET, secret, &WriteOptions::default()).await;
        made.expect("is valid");

        let name = format!("{host}/team/app:1");
        let pod = |secrets: Value| {
            json!({
                "imagePullSecrets": secrets,
                "containers": [{"name": "c", "image": name, "imagePullPolicy": "IfNotPresent"}],
            })
        };
        node.create("first", pod(json!([{"name": "login"}]))).await;
        let first = node.running("first").await;
        assert_eq!(container(&first, "/image"), name.as_str());
        assert_eq!(container(&first, "/imageID"), format!("{host}/team/app@{target}").as_str());
        node.wait_for_event("Pulling", &format!("Pulling image \"{name}\"")).await;
        node.wait_for_event("Pulled", &format!("Successfully pulled image \"{name}\" in ")).await;

        node.create("second", pod(json!([{"name": "login"}]))).await;
        node.create("stranger", pod(json!([]))).await;
        node.running("second").await;
        let refused = |pod: &Object| container(pod, "/state/waiting/reason") == "ImagePullBackOff";
        let unauthorized = node.wait("stranger", "refused", refused).await;
        let message = container(&unauthorized, "/state/waiting/message").to_string();
        assert!(message.contains("pull access denied"), "{message}");

        let absent = json!({"name": "c", "image": "absent:1", "imagePullPolicy": "Never"});
        node.create("never", json!({"containers": [absent]})).await;
        let refused = |pod: &Object| container(pod, "/state/waiting/reason") == "ErrImageNeverPull";
        let never = node.wait("never", "refused", refused).await;
        let message = container(&never, "/state/waiting/message").to_string();
        let hint = format!("image import --data-dir {} FILE", node.dir.path().display());
        assert!(message.contains(&hint), "{message}");
        for name in ["first", "second", "stranger", "never"] {
            node.delete(name).await;
        }
        for name in ["first", "second", "stranger", "never"] {
            node.gone(name).await;
        }
        node.end().await;
    });
}

/// A tar archive of these files.
fn archive(files: &[(&str, &[u8])]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for (name, body) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(body.len() as u64);
        header.set_mode(0o755);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(1);
        builder.append_data(&mut header, name, *body).expect("a Vec takes bytes");
    }
    builder.into_inner().expect("a Vec takes bytes")
}

/// Imports `app:1`: the built-in program below these layers, with a volume at `/data`.
fn import(node: &Node, layers: &[&[u8]]) {
    let content = image(node);
    let program = content.values().max_by_key(|blob| blob.len()).expect("the layer");
    let layers = [&[program.as_slice()], layers].concat();
    let ids: Vec<String> = layers.iter().map(|layer| digest(layer)).collect();
    let config = json!({
        "config": {"Entrypoint": ["/bin/testbox"], "Volumes": {"/data": {}}},
        "rootfs": {"type": "layers", "diff_ids": ids},
    })
    .to_string();
    let manifest = json!([{"Config": "config", "RepoTags": ["app:1"], "Layers": ids}]).to_string();
    let mut files: BTreeMap<&str, &[u8]> = ids.iter().map(String::as_str).zip(layers).collect();
    files.extend([("config", config.as_bytes()), ("manifest.json", manifest.as_bytes())]);
    let saved = archive(&Vec::from_iter(files));
    let store = ImageStore::open(node.dir.path().join("images")).expect("opens");
    store.import_stream(saved.as_slice(), "the test", None).expect("is a good archive");
}

/// Goal: the files are those of all layers applied in order, in the root, in the volume that the
/// image declares, and in a volume of the image.
#[test]
fn an_image_may_repeat_a_layer() {
    in_private_network(|| async {
        let node = Node::start("repeat").await;
        let twice = archive(&[
            ("data/changed", b"again"),
            ("data/deleted", b"again"),
            ("data/.wh.added", b""),
            ("data/opaque/.wh..wh..opq", b""),
        ]);
        let between = archive(&[
            ("data/changed", b"between"),
            ("data/.wh.deleted", b""),
            ("data/added", b"between"),
            ("data/opaque/added", b"between"),
            ("data/kept", b"between"),
        ]);
        import(&node, &[&twice, &between, &twice]);
        let mounts = json!([{"name": "v", "mountPath": "/volume"}]);
        let sleeper = json!({"name": "c", "image": "app:1", "args": ["sleep", "600"], "volumeMounts": mounts});
        let volumes = json!([{"name": "v", "image": {"reference": "app:1"}}]);
        node.create("p", json!({"containers": [sleeper], "volumes": volumes})).await;
        let pid = pid_of(&node, &node.running("p").await);
        for directory in ["data", "volume/data"] {
            let read =
                |name| std::fs::read_to_string(format!("/proc/{pid}/root/{directory}/{name}"));
            let found = ["changed", "deleted", "added", "opaque/added", "kept"].map(read);
            let found = found.map(|text| text.unwrap_or_else(|_| "absent".to_owned()));
            assert_eq!(found, ["again", "again", "absent", "absent", "between"], "{directory}");
        }
        node.end().await;
    });
}
