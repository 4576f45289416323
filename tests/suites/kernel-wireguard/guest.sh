# shellcheck shell=bash
# A dual-stack cluster on the kernel's WireGuard, with `wg` as the witness. It runs in the guest.
#
#   m1 198.51.100.2 ── the guest's first namespace: NAT, radvd ─┬─ n1 172.16.1.2
#                                                               └─ n2 172.16.2.2
#
# The nodes have no path to each other but through the master. This kernel lacks `force_forwarding`,
# so `up` must turn IPv6 forwarding on for all links, and still keep the master's advertised route.
set -euo pipefail

MACHINES=(m1 n1 n2)
PATIENCE_SECONDS=300
declare -A pids addresses

step() { echo "${SECONDS}s: $*"; }

on() { nsenter "--net=/run/netns/$1" -- "${@:2}"; }

client() { on m1 orchestrator "$1" --kubeconfig=/tmp/m1.kubeconfig "${@:2}"; }

wg_show() { on "$1" wg show "$(on "$1" wg show interfaces)" "$2"; }

# prints PATTERN COMMAND...: whether the command succeeds, and its output matches.
prints() {
  local output
  output=$("${@:2}") && [[ $output =~ $1 ]]
}

eventually() {
  local deadline=$((SECONDS + PATIENCE_SECONDS))
  until "$@"; do
    ((SECONDS < deadline)) || { echo "never happened: $*"; exit 1; }
    sleep 3
  done
}

print_state() {
  local machine
  for machine in "${MACHINES[@]}"; do
    tail -n 30 "/tmp/$machine.log" "/var/lib/$machine/orchestrator.log" || true
    on "$machine" wg show || true
  done
}

# add_machine NAME NETWORK
add_machine() {
  ip netns add "$1"
  ip link add "$1" up type veth peer name eth0 netns "$1"
  ip address add "$2.1/24" dev "$1"
  on "$1" ip -batch - <<END
link set lo up
link set eth0 up
address add $2.2/24 dev eth0
route add default via $2.1
END
}

make_network() {
  add_machine m1 198.51.100
  add_machine n1 172.16.1
  add_machine n2 172.16.2

  echo 1 >/proc/sys/net/ipv4/ip_forward
  nft 'table ip router {
    chain leaving { type nat hook postrouting priority 100; oifname m1 masquerade fully-random; }
    chain passing { type filter hook forward priority 0; oifname != m1 ct state new drop; }
  }'

  echo 1 >/proc/sys/net/ipv6/conf/all/forwarding
  echo 'interface m1 { AdvSendAdvert on; MinRtrAdvInterval 3; MaxRtrAdvInterval 4;
    AdvDefaultLifetime 20; prefix fd00:240::/64 {}; };' >/etc/radvd.conf
  radvd --nodaemon --logmethod=stderr 2>/tmp/radvd.log &
  eventually has_advertised_route
}

has_advertised_route() { prints 'via fe80:' on m1 ip -6 route show default; }

# up MACHINE FLAGS...
up() {
  : >"/tmp/$1.log"
  nsenter "--net=/run/netns/$1" -- orchestrator up "--node-name=$1" "--data-dir=/var/lib/$1" \
    "--kubeconfig=/tmp/$1.kubeconfig" --resolv-conf=/dev/null "${@:2}" >>"/tmp/$1.log" 2>&1 &
  pids[$1]=$!
  eventually is_ready "$1"
}

is_ready() {
  kill -0 "${pids[$1]}" || exit 1
  prints 'is ready' cat "/tmp/$1.log"
}

crash() {
  kill -KILL "${pids[$1]}"
  wait "${pids[$1]}" 2>/dev/null || true
}

# Starts a pod on the machine, with the machine's name.
start_pod() {
  cat >/tmp/pod.json <<END
{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "$1"},
 "spec": {"nodeName": "$1", "containers": [{"name": "main", "image": "testbox:v1"}]}}
END
  eventually client apply -f /tmp/pod.json
  eventually prints Running client get pod "$1" '--output=jsonpath={.status.phase}'
  addresses[$1]=$(client get pod "$1" '--output=jsonpath={.status.podIPs[*].ip}')
}

# Whether the first pod gets an answer from the second in both families.
reaches() {
  local ipv4 ipv6
  read -r ipv4 ipv6 <<<"${addresses[$2]}"
  prints "$2 v1.$2 v1" client exec "$1" -- testbox get "$ipv4:8080" 'then' get "[$ipv6]:8080"
}

# The master knows the node by its key, at the NAT's address, and allows it just its pod ranges.
wg_shows_peer() {
  local key ranges
  key=$(wg_show "$1" public-key)
  ranges=$(client get node "$1" '--output=jsonpath={.spec.podCIDRs[*]}')
  [[ $(wg_show m1 allowed-ips)$'\n' == *"$key"$'\t'"$ranges"$'\n'* ]] &&
    [[ $(wg_show m1 endpoints) == *"$key"$'\t'198.51.100.1:* ]] &&
    [[ $(wg_show m1 latest-handshakes) == *"$key"$'\t'[1-9]* ]]
}

has_only_peer() { [ "$(wg_show "$1" peers)" = "$(wg_show "$2" public-key)" ]; }

trap print_state EXIT
make_network

step "a master and two nodes start on Linux $(uname -r)"
up m1 --pod-network=wireguard --node-monitor-grace-period=600s \
  --cluster-cidr=10.244.0.0/16,fd00:10:244::/56 --service-cidr=10.96.0.0/12,fd00:10:96::/112 \
  --no-gateway-definitions --no-volume-snapshot-definitions
for node in n1 n2; do
  token=$(on m1 orchestrator token create --data-dir=/var/lib/m1)
  up "$node" --join=https://198.51.100.2:6443 "--token=$token"
done
for machine in "${MACHINES[@]}"; do
  start_pod "$machine"
done

step "pods reach each other, and wg shows the kernel's link"
eventually reaches m1 n1
eventually reaches n1 n2
eventually reaches n2 m1
on m1 wg show
prints orch- on m1 ip link show type wireguard
wg_shows_peer n1
wg_shows_peer n2

step "the link and its key outlive up"
key=$(wg_show n2 public-key)
crash n2
eventually reaches n1 n2
up n2
[ "$(wg_show n2 public-key)" = "$key" ]
eventually reaches n2 n1

step "a removed node is no peer, and down removes its link"
crash n2
on m1 orchestrator node remove n2 --force --data-dir=/var/lib/m1
eventually has_only_peer m1 n1
eventually has_only_peer n1 m1
on n2 orchestrator down --grace-period=0 --data-dir=/var/lib/n2
[ -z "$(on n2 wg show interfaces)" ]

step "the master has kept its advertised route"
has_advertised_route
trap - EXIT
