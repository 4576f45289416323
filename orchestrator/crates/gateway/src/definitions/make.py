#!/usr/bin/env python3
"""Makes `standard.jsonl.gz` from the Go module of the Gateway API. Needs Go and PyYAML.

Each line is one CustomResourceDefinition of the standard channel, without its descriptions.
"""

import gzip
import json
import subprocess
from pathlib import Path
from typing import Any

import yaml  # type: ignore[import-untyped]

MODULE = "sigs.k8s.io/gateway-api@v1.6.3"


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


source = Path(
    json.loads(subprocess.check_output(["go", "mod", "download", "-json", MODULE]))["Dir"]
)
files = sorted(
    file for file in source.glob("config/crd/standard/*.yaml") if "_vap_" not in file.name
)
# No time stamp, so that the same input makes the same file.
Path(__file__).with_name("standard.jsonl.gz").write_bytes(
    gzip.compress("".join(map(line, files)).encode(), 9, mtime=0)
)
