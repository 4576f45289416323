//! A real S3 server.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;

use crate::authority::Authority;
use crate::process::{Process, eventually};
use crate::world::World;

/// Where the machines of a [`Machines`](crate::machines::Machines) in the same world reach it.
pub const HOST_OF_MACHINES: Ipv4Addr = Ipv4Addr::new(192, 168, 240, 1);

/// Starts SeaweedFS with the bucket `backups`, in `world`, with TLS by the CA `ca.pem` in `dir`.
/// It listens on port 8333, for the key `access` with the secret `secret`.
pub fn start(weed: &Path, world: &World, dir: &Path) -> Process {
    Authority::new(&dir.join("ca.pem")).sign(&dir.join("s3"), |params| {
        params.subject_alt_names.push(rcgen::SanType::IpAddress(HOST_OF_MACHINES.into()));
    });
    let users = serde_json::json!({"identities": [{
        "name": "test", "actions": ["Admin", "Read", "List", "Write"],
        "credentials": [{"accessKey": "access", "secretKey": "secret"}],
    }]});
    fs::write(dir.join("users.json"), users.to_string()).expect("ours");
    let flags = "server -dir=. -ip=127.0.0.1 -s3.ip.bind=0.0.0.0 \
                 -master.telemetry=false -master.peers=none \
                 -master.volumeSizeLimitMB=64 -volume.max=20 -volume.minFreeSpace=0 -s3 \
                 -s3.config=users.json -s3.cert.file=s3.pem -s3.key.file=s3.key -s3.port.iceberg=0";
    // It makes sockets in /tmp, so it gets one of its own.
    let mut command = world.command("unshare");
    let private = r#"exec 3<"$0" && mount --bind . /tmp && cd /tmp && exec /proc/self/fd/3 "$@""#;
    command.current_dir(dir).env("HOME", "/tmp").args(["--mount", "sh", "-c", private]).arg(weed);
    let server = Process::start(command.args(flags.split_whitespace()), &dir.join("weed.log"));
    let mut create = world.command("curl");
    create.current_dir(dir).args(["--fail", "--noproxy", "*", "--cacert", "ca.pem", "-X", "PUT"]);
    create.args(["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", "access:secret"]);
    create.arg("https://127.0.0.1:8333/backups");
    eventually("the bucket is made", || create.output().ok().filter(|it| it.status.success()));
    server
}
