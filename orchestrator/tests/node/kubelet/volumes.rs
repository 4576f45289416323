//! Volumes and variables in real containers: what they show, when it changes, and what stays out.
//!
//! The tests look with a container's own eyes, through `/proc/<pid>/root`.

use ::images::ImageStore;
use api::Kind;
use api::kinds::{EVENT, SECRET, SERVICE};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};
use registry::{ListOptions, Subresource};

use super::*;

/// A path as the pod's container sees it.
struct Eyes(PathBuf);

impl Eyes {
    fn of(node: &Node, pod: &Object) -> Self {
        Self(format!("/proc/{}/root", pid_of(node, pod)).into())
    }

    fn read(&self, path: &str) -> Option<String> {
        std::fs::read_to_string(self.0.join(path)).ok()
    }

    /// Permissions, owner and group.
    fn mode(&self, path: &str) -> (u32, u32, u32) {
        use std::os::unix::fs::MetadataExt;
        let metadata = self.0.join(path).metadata().expect("is there");
        (metadata.mode() & 0o7777, metadata.uid(), metadata.gid())
    }

    /// The container's mounts, one `path type options` a line.
    fn mounts(&self) -> Vec<String> {
        let process = self.0.parent().expect("a process");
        let text = std::fs::read_to_string(process.join("mounts")).expect("a list");
        let line = |line: &str| line.split(' ').skip(1).take(3).collect::<Vec<_>>().join(" ");
        text.lines().map(line).collect()
    }

    fn environment(&self) -> Vec<String> {
        let process = self.0.parent().expect("a process");
        let bytes = std::fs::read(process.join("environ")).expect("variables");
        String::from_utf8_lossy(&bytes).split('\0').map(str::to_owned).collect()
    }
}

pub(super) async fn eventually(what: &str, holds: impl Fn() -> bool) {
    let begun = Instant::now();
    while !holds() {
        assert!(begun.elapsed() < WAIT_TIMEOUT, "{what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

impl Node {
    pub(super) async fn make(&self, kind: &'static Kind, name: &str, fields: Value) {
        let mut object = Object::new(kind, &Key::namespaced("default", name));
        for (field, value) in fields.as_object().expect("fields") {
            object.set(&format!("/{field}"), value.clone());
        }
        let made = self.registry.create(&actor(), kind, object, &WriteOptions::default()).await;
        made.unwrap_or_else(|error| panic!("{name}: {error}"));
    }

    async fn change(&self, kind: &'static Kind, name: &str, path: &str, value: Value) {
        let key = Key::namespaced("default", name);
        let change = |object: &mut Object| {
            object.set(path, value.clone());
            Ok(())
        };
        let changed = self.registry.modify(&actor(), kind, &key, Subresource::Main, change).await;
        changed.unwrap_or_else(|error| panic!("{name}: {error}"));
    }

    pub(super) async fn events(&self) -> Vec<Object> {
        let events = self.registry.list(&EVENT, Some("default"), &ListOptions::default()).await;
        events.expect("lists").items
    }

    /// Waits for an event of this reason and message.
    pub(super) async fn event(&self, reason: &str, message: &str) {
        let begun = Instant::now();
        loop {
            let events = self.events().await;
            let is_expected = |event: &Object| {
                (event.text("/reason"), event.text("/message")) == (Some(reason), Some(message))
            };
            if events.iter().any(is_expected) {
                return;
            }
            let all: Vec<_> = events.iter().map(|event| event.text("/message")).collect();
            assert!(begun.elapsed() < WAIT_TIMEOUT, "no {reason} {message:?} in {all:#?}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

/// A pod that reads configuration in every way there is.
fn reader() -> Value {
    let mut main = testbox("c", &["http"]);
    main["env"] = json!([
        {"name": "PASSWORD", "valueFrom": {"secretKeyRef": {"name": "login", "key": "password"}}},
        {"name": "BOTH", "value": "$(DB_user):$(PASSWORD)"}]);
    main["envFrom"] = json!([
        {"prefix": "DB_", "secretRef": {"name": "login"}},
        {"secretRef": {"name": "none", "optional": true}}]);
    main["volumeMounts"] = json!([
        {"name": "secret", "mountPath": "/secret"}, {"name": "map", "mountPath": "/map"},
        {"name": "mixed", "mountPath": "/mixed"}, {"name": "scratch", "mountPath": "/map/nested"},
        {"name": "map", "mountPath": "/one/file", "subPath": "a"}]);
    json!({"securityContext": {"fsGroup": 1002}, "containers": [main], "volumes": [
        {"name": "secret", "secret": {"secretName": "login", "defaultMode": 256}},
        {"name": "map", "configMap": {"name": "map"}},
        {"name": "scratch", "emptyDir": {}},
        {"name": "mixed", "projected": {"sources": [
            {"secret": {"name": "login", "items": [{"key": "user", "path": "who"}]}},
            {"downwardAPI": {"items": [
                {"path": "labels", "fieldRef": {"fieldPath": "metadata.labels"}}]}}]}}]})
}

/// Changes what the reader reads, and waits until it sees that.
async fn changes_are_seen(node: &Node, eyes: &Eyes) {
    node.change(&CONFIG_MAP, "map", "/data", json!({"a": "2", "c": "2"})).await;
    eventually("the ConfigMap's change is not seen", || eyes.read("map/a").as_deref() == Some("2"))
        .await;
    eventually("the removed key stays", || eyes.read("map/b").is_none()).await;
    assert_eq!(eyes.read("one/file").as_deref(), Some("1"), "a part keeps what it began with");
    node.change(&SECRET, "login", "/data", json!({"user": "Ym9i", "password": "eA=="})).await;
    eventually("the Secret's change is not seen", || {
        eyes.read("secret/password").as_deref() == Some("x")
            && eyes.read("mixed/who").as_deref() == Some("bob")
    })
    .await;
    node.change(&POD, "reader", "/metadata/labels", json!({"app": "other"})).await;
    eventually("the pod's new label is not seen", || {
        eyes.read("mixed/labels").as_deref() == Some("app=\"other\"")
    })
    .await;
}

#[test]
fn configuration_is_waited_for_shown_and_kept_up_to_date() {
    in_private_network(|| async {
        let mut node = Node::start("volumes").await;
        node.make(&SERVICE, "redis-main", json!({"spec": {"ports": [{"port": 6379}]}})).await;
        node.create("reader", reader()).await;
        node.event(
            "FailedMount",
            "MountVolume.SetUp failed for volume \"secret\" : secret \"login\" not found",
        )
        .await;
        node.wait("reader", "waiting", |pod| {
            container(pod, "/state/waiting/reason") == "ContainerCreating"
        })
        .await;
        let login = json!({"data": {"user": "YW5u", "password": "czNjcmV0"}});
        node.make(&SECRET, "login", login).await;
        let map = json!({"data": {"a": "1", "b": "1"}, "binaryData": {"raw": "AP8="}});
        node.make(&CONFIG_MAP, "map", map).await;

        let pod = node.running("reader").await;
        let eyes = Eyes::of(&node, &pod);
        let environment = eyes.environment();
        for line in
            ["DB_user=ann", "PASSWORD=s3cret", "BOTH=ann:s3cret", "REDIS_MAIN_SERVICE_PORT=6379"]
        {
            assert!(environment.iter().any(|one| one == line), "no {line} in {environment:?}");
        }
        assert_eq!(eyes.read("secret/password").as_deref(), Some("s3cret"));
        assert_eq!(eyes.mode("secret/password"), (0o440, 0, 1002));
        assert_eq!(eyes.read("mixed/who").as_deref(), Some("ann"));
        assert_eq!(eyes.read("mixed/labels").as_deref(), Some("app=\"reader\""));
        assert_eq!(std::fs::read(eyes.0.join("map/raw")).ok(), Some(vec![0, 255]));
        let mounts = eyes.mounts();
        let mount = |path: &str| mounts.iter().find(|line| line.starts_with(&format!("{path} ")));
        assert!(mount("/secret").is_some_and(|line| line.starts_with("/secret tmpfs ro")));
        assert!(mount("/map/nested").is_some_and(|line| line.contains(" rw")), "{mounts:?}");
        let on_disk = node.dir.path().join("pods").join(pod.uid()).join("volumes/secret");
        assert!(std::fs::read_dir(on_disk).expect("lists").next().is_none(), "never on a disk");

        changes_are_seen(&node, &eyes).await;

        // A new kubelet catches up with what happened while there was none.
        node.kill_kubelet().await;
        node.change(&CONFIG_MAP, "map", "/data", json!({"a": "3"})).await;
        node.start_kubelet().await;
        eventually("the change is missed", || eyes.read("map/a").as_deref() == Some("3")).await;

        // A deleted source leaves its files as they were, and blocks no other volume.
        let (key, options) = (Key::namespaced("default", "login"), DeleteOptions::default());
        node.registry.delete(&actor(), &SECRET, &key, &options).await.expect("may be deleted");
        node.change(&CONFIG_MAP, "map", "/data", json!({"a": "4"})).await;
        eventually("the change is held up", || eyes.read("map/a").as_deref() == Some("4")).await;
        assert_eq!(eyes.read("secret/password").as_deref(), Some("x"));
        node.end().await;
    });
}

/// A pod that mounts parts of its volumes, and two paths of the node.
fn user(file: &str, made: &str) -> Value {
    let mut main = testbox("c", &["http"]);
    main["env"] = json!([{"name": "NAME", "value": "mine"}]);
    main["volumeMounts"] = json!([
        {"name": "scratch", "mountPath": "/scratch"},
        {"name": "scratch", "mountPath": "/part", "subPathExpr": "$(NAME)/deep"},
        {"name": "memory", "mountPath": "/memory", "subPath": "part"},
        {"name": "made", "mountPath": "/made"},
        {"name": "file", "mountPath": "/file", "readOnly": true, "recursiveReadOnly": "Enabled"}]);
    json!({
        "terminationGracePeriodSeconds": 0, "securityContext": {"fsGroup": 1002},
        "containers": [main], "volumes": [
            {"name": "scratch", "emptyDir": {}},
            {"name": "memory", "emptyDir": {"medium": "Memory", "sizeLimit": "1Mi"}},
            {"name": "made", "hostPath": {"path": made, "type": "DirectoryOrCreate"}},
            {"name": "file", "hostPath": {"path": file, "type": "File"}}]})
}

#[test]
fn parts_of_volumes_and_paths_of_the_node_are_mounted_and_nothing_else() {
    in_private_network(|| async {
        let mut node = Node::start("paths").await;
        let outside = tempfile::tempdir().expect("a directory for the test");
        let path = |name: &str| outside.path().join(name).to_string_lossy().into_owned();
        std::fs::write(path("file"), "of the node").expect("writes");
        node.create("user", user(&path("file"), &path("new/deep"))).await;
        let pod = node.running("user").await;
        let eyes = Eyes::of(&node, &pod);
        assert_eq!(eyes.read("file").as_deref(), Some("of the node"));
        assert_eq!(eyes.mode("scratch"), (0o2777, 0, 1002));
        assert_eq!(eyes.mode("part"), (0o2777, 0, 1002));
        assert_eq!(eyes.mode("memory").2, 1002);
        std::fs::write(eyes.0.join("part/x"), "through a part").expect("writable");
        assert_eq!(eyes.read("scratch/mine/deep/x").as_deref(), Some("through a part"));
        std::fs::write(eyes.0.join("made/x"), "").expect("writable");
        assert!(outside.path().join("new/deep/x").exists());
        let error = std::fs::write(eyes.0.join("file"), "").expect_err("is read-only");
        assert_eq!(error.kind(), std::io::ErrorKind::ReadOnlyFilesystem);
        let mounts = eyes.mounts();
        let limited =
            |line: &String| line.starts_with("/memory tmpfs") && line.contains("size=1024k");
        assert!(mounts.iter().any(limited), "{mounts:?}");

        // A container that puts a link to the node in the place of its part gets nothing of it.
        std::fs::remove_dir_all(eyes.0.join("scratch/mine")).expect("is there");
        std::os::unix::fs::symlink(outside.path(), eyes.0.join("scratch/mine")).expect("is gone");
        let first = nix::unistd::Pid::from_raw(pid_of(&node, &pod));
        nix::sys::signal::kill(first, nix::sys::signal::Signal::SIGKILL).expect("it runs");
        let message = "failed to create subPath directory for volumeMount \"scratch\" of container \
                       \"c\"";
        node.wait("user", "refused", |pod| {
            container(pod, "/state/waiting/reason") == "CreateContainerConfigError"
                && container(pod, "/state/waiting/message") == message
        })
        .await;
        assert!(!outside.path().join("deep").exists());
        let volume = node.dir.path().join("pods").join(pod.uid()).join("volumes/scratch");
        std::fs::remove_file(volume.join("mine")).expect("a link");
        let again =
            node.wait("user", "running again", |pod| container(pod, "/state/running").is_object());
        let eyes = Eyes::of(&node, &again.await);
        assert!(eyes.0.join("part").exists());

        let wrong = json!({"containers": [testbox("c", &["http"])], "volumes": [
            {"name": "v", "hostPath": {"path": path("file"), "type": "Directory"}}]});
        node.create("wrong", wrong).await;
        let why = format!(
            "MountVolume.SetUp failed for volume \"v\" : hostPath type check failed: {} is not a \
             directory, it's a File",
            path("file")
        );
        node.event("FailedMount", &why).await;
        for name in ["user", "wrong"] {
            node.delete(name).await;
            node.gone(name).await;
        }
        assert_eq!(std::fs::read_to_string(path("file")).ok().as_deref(), Some("of the node"));
        assert!(outside.path().join("new/deep/x").exists(), "the node's files outlive the pod");
        node.stop_kubelet(false).await;
        node.end().await;
    });
}

/// A `docker save` archive of the testbox with a volume at `/data`, whose second layer takes a file
/// away and adds another.
fn image_with_a_volume(node: &Node, at: &std::path::Path) {
    let layers = node.dir.path().join("images/layers");
    let layers = std::fs::read_dir(layers).expect("the built-in image").flatten();
    let mut programs = layers.map(|layer| layer.path().join("bin/testbox"));
    let program = programs.find(|program| program.exists()).expect("is unpacked");
    let program = std::fs::read(program).expect("is readable");
    let tar = |files: &[(&str, u32, &[u8])]| {
        let mut archive = tar::Builder::new(Vec::new());
        for (name, mode, content) in files {
            let mut header = tar::Header::new_gnu();
            header.set_mode(*mode);
            header.set_uid(5);
            header.set_gid(6);
            header.set_size(content.len() as u64);
            if name.ends_with('/') {
                header.set_entry_type(tar::EntryType::Directory);
            }
            archive.append_data(&mut header, name, *content).expect("fits");
        }
        archive.into_inner().expect("is whole")
    };
    let first = tar(&[
        ("bin/", 0o755, b""),
        ("bin/testbox", 0o755, &program),
        ("data/", 0o750, b""),
        ("data/old", 0o644, b"old"),
    ]);
    let second =
        tar(&[("data/", 0o750, b""), ("data/.wh.old", 0o644, b""), ("data/new", 0o600, b"new")]);
    let digest = |bytes: &[u8]| {
        use sha2::{Digest, Sha256};
        let hex: String = Sha256::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect();
        format!("sha256:{hex}")
    };
    let config = json!({
        "architecture": if cfg!(target_arch = "x86_64") { "amd64" } else { "arm64" }, "os": "linux",
        "config": {"Entrypoint": ["/bin/testbox"], "Volumes": {"/data": {}, "/covered/": {}}},
        "rootfs": {"type": "layers", "diff_ids": [digest(&first), digest(&second)]}});
    let manifest = json!([{"Config": "config.json", "RepoTags": ["with-volume:1"],
                           "Layers": ["first.tar", "second.tar"]}]);
    let archive = tar(&[
        ("manifest.json", 0o644, manifest.to_string().as_bytes()),
        ("config.json", 0o644, config.to_string().as_bytes()),
        ("first.tar", 0o644, &first),
        ("second.tar", 0o644, &second),
    ]);
    std::fs::write(at, archive).expect("writes");
}

#[test]
fn volumes_of_an_image_are_writable_and_begin_as_the_image_has_them() {
    in_private_network(|| async {
        let node = Node::start("declared").await;
        let images = ImageStore::open(node.dir.path().join("images")).expect("opens");
        let archive = node.dir.path().join("image.tar");
        image_with_a_volume(&node, &archive);
        images.import(&archive, None).expect("imports");
        let spec = json!({"terminationGracePeriodSeconds": 0, "containers": [{
            "name": "c", "image": "with-volume:1", "args": ["http"],
            "securityContext": {"readOnlyRootFilesystem": true},
            "volumeMounts": [{"name": "own", "mountPath": "/covered"}]}],
            "volumes": [{"name": "own", "emptyDir": {"medium": "Memory"}}]});
        node.create("user", spec).await;
        let eyes = Eyes::of(&node, &node.running("user").await);
        assert_eq!(eyes.mode("data"), (0o750, 5, 6));
        assert_eq!(eyes.mode("data/new"), (0o600, 5, 6));
        assert_eq!((eyes.read("data/new").as_deref(), eyes.read("data/old")), (Some("new"), None));
        std::fs::write(eyes.0.join("data/x"), "").expect("is writable");
        assert!(std::fs::write(eyes.0.join("x"), "").is_err(), "the root is not");
        let covered = |line: &String| line.starts_with("/covered tmpfs");
        assert!(eyes.mounts().iter().any(covered), "the pod's own mount wins");
        node.end().await;
    });
}

/// Mounts a tmpfs as a process would that sees the mounts of `pid`.
fn mount_as(pid: i32, path: &std::path::Path) {
    let namespace = std::fs::File::open(format!("/proc/{pid}/ns/mnt")).expect("it runs");
    let work = || {
        unshare(CloneFlags::CLONE_FS)?;
        setns(namespace, CloneFlags::CLONE_NEWNS)?;
        mount(Some("tmpfs"), path, Some("tmpfs"), MsFlags::empty(), None::<&str>)
    };
    let mounted = std::thread::scope(|scope| scope.spawn(work).join());
    mounted.expect("no panic").unwrap_or_else(|error| panic!("{}: {error}", path.display()));
}

#[test]
fn later_mounts_are_seen_by_those_who_asked_for_them() {
    in_private_network(|| async {
        // What is shared here is shared with nobody outside this test.
        unshare(CloneFlags::CLONE_NEWNS).expect("root may");
        let remount =
            |flags| mount(None::<&str>, "/", None::<&str>, flags | MsFlags::MS_REC, None::<&str>);
        remount(MsFlags::MS_PRIVATE).and_then(|()| remount(MsFlags::MS_SHARED)).expect("root may");
        let node = Node::start("propagation").await;
        let outside = tempfile::tempdir().expect("a directory for the test");
        for name in ["by-node", "by-container"] {
            std::fs::create_dir(outside.path().join(name)).expect("is new");
        }
        let container = |name: &str, propagation: &str| {
            let mut container = testbox(name, &["sleep", "600"]);
            container["volumeMounts"] = json!([
                {"name": "node", "mountPath": "/node", "mountPropagation": propagation},
                {"name": "pod", "mountPath": "/pod", "mountPropagation": propagation}]);
            // Nobody else may send.
            let privileged = propagation == "Bidirectional";
            container["securityContext"] = json!({"privileged": privileged});
            container
        };
        let spec = json!({"terminationGracePeriodSeconds": 0, "containers": [
            container("none", "None"), container("receives", "HostToContainer"),
            container("sends", "Bidirectional")], "volumes": [
                {"name": "node", "hostPath": {"path": outside.path()}}, {"name": "pod", "emptyDir": {}}]});
        node.create("three", spec).await;
        let pod = node.running("three").await;
        let state = node.dir.path().join("pods").join(pod.uid()).join("state.json");
        let state: Value =
            serde_json::from_slice(&std::fs::read(state).expect("a state")).expect("is JSON");
        let pid = |name: &str| {
            let pid = state["containers"][format!("{name}-0")]["pid"].as_i64().expect("it runs");
            i32::try_from(pid).expect("a pid")
        };
        let sees = |name: &str, path: &str| {
            let mounts = std::fs::read_to_string(format!("/proc/{}/mounts", pid(name)));
            mounts.expect("it runs").lines().any(|line| line.split(' ').nth(1) == Some(path))
        };
        let by_node = outside.path().join("by-node");
        mount(Some("tmpfs"), &by_node, Some("tmpfs"), MsFlags::empty(), None::<&str>).expect("may");
        let all = ["none", "receives", "sends"];
        assert_eq!(all.map(|name| sees(name, "/node/by-node")), [false, true, true]);
        mount_as(pid("sends"), std::path::Path::new("/node/by-container"));
        assert_eq!(all.map(|name| sees(name, "/node/by-container")), [false, true, true]);
        let here = std::fs::read_to_string("/proc/thread-self/mounts").expect("lists");
        assert!(here.contains(&*outside.path().join("by-container").to_string_lossy()));
        std::fs::create_dir(format!("/proc/{}/root/pod/sub", pid("sends"))).expect("is new");
        mount_as(pid("sends"), std::path::Path::new("/pod/sub"));
        assert_eq!(all.map(|name| sees(name, "/pod/sub")), [false, true, true]);
        node.delete("three").await;
        node.gone("three").await;
        for name in ["by-node", "by-container"] {
            nix::mount::umount(&outside.path().join(name)).expect("is mounted here");
        }
        node.end().await;
    });
}
