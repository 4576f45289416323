# shellcheck shell=bash
# What the manual's walk-throughs take from a real machine, for machines that have no systemd and
# share their files. The packages and the unit have tests of their own.

unset HTTPS_PROXY https_proxy

sudo() { "$@"; }

ssh() { "${@:2}"; }

# The script installs a package, which starts or restarts the service.
sh() {
  [ "$*" = "install.sh --url packages orchestrator" ] || return 2
  systemctl restart orchestrator
}

systemctl() {
  local lock=$ORCHESTRATOR_DATA_DIR/lock
  case "$*" in
    "enable --now orchestrator")
      ! flock --nonblock "$lock" true
      ;;
    "restart orchestrator")
      if [ -e "$lock" ]; then
        kill "$(cat "$lock")"
        flock "$lock" true
      fi
      orchestrator up --detach
      ;;
    *) return 2 ;;
  esac
}
