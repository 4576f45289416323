#!/usr/bin/env python3
"""Makes `published.json.gz` from the kube-apiserver 1.37 that `kubectl` is set up for.

The server must be bare: default feature gates, no custom resources. The file maps the name of each
schema to its JSON text. The descriptions are the API's own documentation, written by the authors of
Kubernetes and licensed under the Apache License 2.0.
"""
import gzip
import json
import subprocess
from pathlib import Path
from typing import Any


def get(path: str) -> Any:
    return json.loads(subprocess.check_output(["kubectl", "get", "--raw", path]))


def text(value: Any) -> str:
    return json.dumps(value, separators=(",", ":"), sort_keys=True, ensure_ascii=False)


schemas: dict[str, str] = {}
for path in sorted(get("/openapi/v3")["paths"]):
    for name, schema in get(f"/openapi/v3/{path}")["components"].get("schemas", {}).items():
        schemas.setdefault(name, text(schema))
# No time stamp, so that the same input makes the same file.
Path(__file__).with_name("published.json.gz").write_bytes(gzip.compress(text(schemas).encode(), 9, mtime=0))
