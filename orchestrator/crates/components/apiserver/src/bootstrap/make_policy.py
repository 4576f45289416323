#!/usr/bin/env python3
"""Makes `policy.jsonl`: the roles and bindings that every Kubernetes 1.37 cluster has, one a line.

    go mod download k8s.io/kubernetes@v1.37.2
    ./make_policy.py "$(go env GOMODCACHE)/k8s.io/kubernetes@v1.37.2" > policy.jsonl

The policy is the work of the authors of Kubernetes, licensed under the Apache License 2.0. What is
the same in all objects is left out here and put back by `policy.rs`.
"""
import json
import sys
from pathlib import Path

import yaml

FOLDER: str = "plugin/pkg/auth/authorizer/rbac/bootstrappolicy/testdata"


def main(source: Path) -> None:
    for scope in ("cluster", "controller", "namespace"):
        for what in ("roles", "role-bindings"):
            text: str = (source / FOLDER / f"{scope}-{what}.yaml").read_text()
            for item in yaml.safe_load(text)["items"]:
                metadata: dict = item["metadata"]
                del item["apiVersion"]
                del metadata["annotations"]["rbac.authorization.kubernetes.io/autoupdate"]
                del metadata["labels"]["kubernetes.io/bootstrapping"]
                item["metadata"] = {key: value for key, value in metadata.items() if value}
                print(json.dumps(item, separators=(",", ":")))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
