# What the commands of the transcripts may use. tests/cluster/e2e/transcripts.rs explains their format.
exec 2>&1
set -o pipefail
unset "${!XDG_@}" {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY

kubectl() { "$KUBECTL" "$@"; }
helm() { "$CLIENT" "$@"; }

kubectl_minor() { kubectl version --client -o json | sed -n 's/.*"gitVersion": "v1\.\([0-9]*\).*/\1/p'; }

# await FILE TEXT: waits until a file holds a text.
await() { until grep -qs -- "$2" "$1"; do sleep 0.05; done; }

# beside FILE COMMAND...: runs a program until the end of the line, with its output in a file.
beside() {
  "${@:2}" >"$1" 2>&1 &
  trap "kill $! 2>/dev/null; wait" EXIT
}

# A pod `box` with a shell, which logs a line and serves a page at port 80.
start_box() {
  kubectl apply -f "$SOURCES/box.yaml" >/dev/null
  kubectl wait pod/box --for=condition=Ready --timeout=100s >/dev/null
}

# resize POD RESOURCES: of its container `c`.
resize() { kubectl patch pod "$1" --subresource=resize -p "{\"spec\":{\"containers\":[{\"name\":\"c\",\"resources\":$2}]}}" >/dev/null; }

# put API_VERSION KIND METADATA [FIELDS]: applies an object, given in YAML's flow style.
put() { printf 'apiVersion: %s\nkind: %s\nmetadata: {%s}\n%s\n' "$1" "$2" "$3" "${4-}" | kubectl apply --server-side -f - >/dev/null; }

# merge OBJECT PATCH [FLAGS]
merge() { kubectl patch "$1" --type=merge -p "$2" "${@:3}" >/dev/null; }

# show OBJECT JSONPATH [FLAGS]
show() { kubectl get "$1" -o "jsonpath=$2" "${@:3}"; }

# owner OBJECT [BLOCKS]: the `ownerReferences` of a dependent.
owner() { echo "ownerReferences: [{$(show "$1" 'apiVersion: {.apiVersion}, kind: {.kind}, name: {.metadata.name}, uid: {.metadata.uid}'), blockOwnerDeletion: ${2-false}}]"; }
