#!/bin/sh
# probe.sh root|user-namespaces: tries what tests with this need do, and leaves nothing behind.
# If the machine refuses, prints the reason for their skip and exits with 1.
# The harness and the runner both ask here. In tests/suites/cgroup2 the programs are BusyBox's.
export LC_ALL=C PATH="$PATH:/usr/sbin:/sbin"

# needs WHAT COMMAND...
needs() {
  what=$1
  shift
  said=$("$@" 2>&1) && return
  cause=$(echo "$said" | head -n 1)
  echo "needs $what${cause:+ ($cause)}"
  exit 1
}

unprivileged() {
  [ "$(id -u)" != 0 ] || set -- setpriv --reuid 65534 --regid 65534 --clear-groups "$@"
  "$@"
}

node='mount -t proc proc /proc; mount -r -t sysfs sysfs /sys; ip link set lo up'
case $1 in
  root)
    needs root test "$(id -u)" = 0
    needs "namespaces and mounts" unshare -mnpf sh -ec "$node"
    # The root of a user namespace gets this far.
    needs "device files" unshare -m sh -ec 'mount -t tmpfs none /dev; mknod /dev/null c 1 3'
    cgroups=/sys/fs/cgroup
    [ -e $cgroups/cgroup.procs ] || cgroups=$cgroups/pids
    needs "writable cgroups" sh -c ": >>$cgroups/cgroup.procs"
    ;;
  user-namespaces)
    needs "user namespaces" unprivileged unshare -Urmnpf sh -ec "$node"
    ;;
  *)
    echo "usage: probe.sh root|user-namespaces" >&2
    exit 2
    ;;
esac
needs "a TMPDIR that is not on overlayfs" test "$(stat -fc %t "${TMPDIR:-/tmp}")" != 794c7630
