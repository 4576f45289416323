"""What Kubernetes' storage specs are to know of a StorageClass of the built-in provisioner."""

import json
import re
from pathlib import Path

PREFIX = "External Storage "
CAPABILITIES = (
    *("persistence", "exec", "fsGroup", "multipods", "readWriteOncePod", "capReadOnlyMany"),
    *("pvcDataSource", "snapshotDataSource", "controllerExpansion", "topology", "singleNodeVolume"),
)
# The specs that are not run, by the reason.
LEFT_OUT = {
    "they run commands on the host": r"\[Disruptive\]|should not mount / map unused volumes",
    "they need a class that binds immediately": r"immediate.binding",
    "they read the CSI handle of the volume": (
        r"(Dynamic|Pre-provisioned) Snapshot .*\(persistent\)|with pvc data source"
    ),
    "it needs the images of a volume populator": r"with any volume data source",
}


def write_driver(storage_class: str, folder: Path) -> Path:
    """Writes the file for the suite's -storage.testdriver."""
    capabilities = dict.fromkeys(CAPABILITIES, True)
    # A plain directory shows the size of its disk.
    capabilities["FSResizeFromSourceNotSupported"] = storage_class != "local-path-sized"
    info = {
        "Name": storage_class,
        "Capabilities": capabilities,
        "SupportedSizeRange": {"Min": "256Mi"},
        "TopologyKeys": ["kubernetes.io/hostname"],
        "StressTestOptions": {"NumPods": 4, "NumRestarts": 2},
        "VolumeSnapshotStressTestOptions": {"NumPods": 2, "NumSnapshots": 4},
    }
    driver = {
        "StorageClass": {"FromExistingClassName": storage_class},
        "SnapshotClass": {"FromExistingClassName": "local-path"},
        "DriverInfo": info,
    }
    file = folder / "driver.json"
    file.write_text(json.dumps(driver, indent=1))
    return file


def is_left_out(spec: str) -> bool:
    return any(re.search(pattern, spec) for pattern in LEFT_OUT.values())


def area(spec: str) -> str:
    """The upstream test suite of a spec, which follows its test pattern."""
    return spec.split("] ")[2].split()[0]
