#!/usr/bin/env python3
"""Makes the `*.jsonl.gz` beside it from upstream's Go modules. Needs Go and PyYAML.

Each line is one CustomResourceDefinition, without its descriptions.
"""

import gzip
import json
import subprocess
from pathlib import Path
from typing import Any

import yaml  # type: ignore[import-untyped]

# The module of each bundle, and its files there.
BUNDLES = {
    "gateway-api": ("sigs.k8s.io/gateway-api@v1.6.3", "config/crd/standard/*.yaml"),
    "volume-snapshots": (
        "github.com/kubernetes-csi/external-snapshotter/client/v8@v8.7.0",
        "config/crd/snapshot.*.yaml",
    ),
}


def drop_descriptions(schema: dict[str, Any]) -> None:
    schema.pop("description", None)
    children = [
        schema.get("items"),
        schema.get("additionalProperties"),
        *schema.get("properties", {}).values(),
    ]
    for child in children:
        if isinstance(child, dict):
            drop_descriptions(child)


def line(file: Path) -> str:
    definition = yaml.safe_load(file.read_text())
    definition.pop("status", None)
    for version in definition["spec"]["versions"]:
        drop_descriptions(version["schema"]["openAPIV3Schema"])
    return json.dumps(definition, separators=(",", ":"), sort_keys=True) + "\n"


for name, (module, pattern) in BUNDLES.items():
    download = subprocess.check_output(["go", "mod", "download", "-json", module])
    source = Path(json.loads(download)["Dir"])
    files = sorted(file for file in source.glob(pattern) if "_vap_" not in file.name)
    # No time stamp, so that the same input makes the same file.
    Path(__file__).with_name(f"{name}.jsonl.gz").write_bytes(
        gzip.compress("".join(map(line, files)).encode(), 9, mtime=0)
    )
