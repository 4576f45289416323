# shellcheck shell=bash
# What tutorial.rs puts before the commands of the tutorial.

# A reader types the next command after a Service has its endpoints; a script is there sooner.
curl() { command curl --fail --silent --show-error --retry 30 --retry-delay 1 --retry-all-errors "$@"; }

# Stands in for Podman: `build` packs what the tutorial's Containerfile names, and `save` prints it.
podman() {
  if [ "$1" = save ]; then
    tar -C image -c manifest.json config.json layer.tar
    return
  fi
  mkdir image
  awk '$1 == "COPY" { print $2, $3 }' Containerfile | while read -r from to; do install -D "$from" "image/root$to"; done
  tar -C image/root -cf image/layer.tar .
  jq -n --arg layer "sha256:$(sha256sum image/layer.tar | cut -d' ' -f1)" --arg architecture "$(dpkg --print-architecture)" \
    --arg user "$(sed -n 's/^USER //p' Containerfile)" --argjson command "$(sed -n 's/^CMD //p' Containerfile)" \
    '{$architecture, os: "linux", config: {User: $user, Cmd: $command, Env: ["PATH=/bin"]}, rootfs: {type: "layers", diff_ids: [$layer]}}' \
    >image/config.json
  echo '[{"Config": "config.json", "RepoTags": ["localhost/site:v1"], "Layers": ["layer.tar"]}]' >image/manifest.json
}

# `orchestrator image push` runs it as a program.
export -f podman
install -D /dev/stdin "$HOME/builder/podman" <<<$'#!/usr/bin/env bash\npodman "$@"'
PATH=$HOME/builder:$PATH
