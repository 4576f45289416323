"""Velero backs up a claim of the default class, and restores it after its namespace is deleted."""

from images import PATH, write_files

from addons.runner import workloads
from addons.runner.build import Build
from addons.runner.shell import Shell

MODULE = "github.com/vmware-tanzu/velero"
PLUGIN = f"{MODULE}-plugin-for-aws"
S3 = "sh -c 'mkdir -p /s3/velero; exec rclone serve s3 /s3 --addr=:80 --auth-key=user,password'"
INSTALL = """./velero install --provider=aws --plugins=velero/velero-plugin-for-aws:v1.14.3
    --bucket=velero --secret-file=credentials --use-volume-snapshots=false --use-node-agent --wait
    --backup-location-config=region=here,s3ForcePathStyle=true,s3Url=http://s3.default.svc"""


def build(build: Build) -> None:
    names = ("velero", "velero-restore-helper")
    programs = [build.go(f"{MODULE}/cmd/{name}", name) for name in names]
    # Keeps Amazon's library from asking for the metadata of a cloud's machine.
    environment = [PATH, "AWS_EC2_METADATA_DISABLED=true"]
    build.image("velero/velero", build.user("cnb", 1002), *programs, User="cnb", Env=environment)
    build.keep("velero", build.program(f"{MODULE}/cmd/velero"))

    name = "velero-plugin-for-aws"
    build.image(
        f"velero/{name}",
        build.go(f"{PLUGIN}/{name}", f"plugins/{name}"),
        build.go(f"{PLUGIN}/hack/cp-plugin", "bin/cp-plugin"),
        Entrypoint=["cp-plugin", f"/plugins/{name}", f"/target/{name}"],
        User="65532:65532",
    )

    build.image("library/rclone", build.debian(), build.conda("rclone", "rclone", "bin/rclone"))
    credentials = "[default]\naws_access_key_id=user\naws_secret_access_key=password\n"
    write_files(build.out, {"credentials": credentials})
    build.busybox()


def job(shell: Shell) -> None:
    shell.run(f"kubectl run s3 --image=rclone:1 --port=80 --expose -- {S3}")
    shell.wait("pod/s3")
    shell.run(INSTALL)
    shell.removals.append("./velero uninstall --force")
    shell.until("./velero backup-location get", "Available")

    shell.use("shop")
    for node in ("m1", "m2"):
        workloads.start_with_claim(shell, f"db-{node}", node)
        shell.run(f"kubectl exec db-{node} -- sh -c 'echo orders of {node} >/data/rows'")
    backup = "./velero backup create shop --include-namespaces=shop --default-volumes-to-fs-backup"
    shell.expect(f"{backup} --wait", "status: Completed")

    shell.run(f"kubectl delete namespace shop {shell.timeout}")
    shell.until("kubectl get persistentvolumes -oname", "^$")
    shell.expect("./velero restore create --from-backup=shop --wait", "status: Completed")
    for node in ("m1", "m2"):
        shell.until(f"kubectl exec db-{node} -c main -- cat /data/rows", f"orders of {node}")
