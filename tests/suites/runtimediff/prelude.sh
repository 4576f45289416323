# shellcheck shell=dash
# Functions for the scripts of pods/. Each line that they print names its subject.

# A log has no order between two streams. The real standard error stays as descriptor 9.
exec 9>&2 2>&1

try() { "$@"; echo "$*: $?"; }
show() { grep -H '' "$@" || true; }
files() { stat -c '%N %F %a %u:%g %t,%T' "$@" || true; }
tree() { find "$@" | sort | while read -r path; do files "$path"; done; }
writes() { for path; do (echo written >>"$path") && echo "$path: written"; done; true; }
opens() { for path; do (true <"$path") && echo "$path: opened"; done; true; }
await() { until "$@" >/dev/null 2>&1; do sleep 0.2; done; }

ids() { status Uid Gid Groups; echo "HOME=$HOME"; }
caps() { status Cap NoNewPrivs Seccomp:; }
variables() { tr '\0' '\n' </proc/$$/environ | sort; }
everything() { ids; caps; variables; pwd; umask; show /proc/self/oom_score_adj /proc/self/cgroup; }

# Path, type and flags of the topmost mounts whose paths start with a pattern.
mounts() {
  awk -v wanted="^($1)" '$2 ~ wanted {
    flags = ""
    count = split($4, all, ",")
    for (n = 1; n <= count; n++)
      if (all[n] ~ /^(ro|rw|nosuid|nodev|noexec|.*atime|size=.*)$/) flags = flags " " all[n]
    top[$2] = $3 flags
  } END { for (path in top) print "mount", path, top[path] }' /proc/mounts | sort
}

# Whether each namespace is that of a process.
shares() {
  for kind in cgroup ipc mnt net pid uts; do
    [ "$(readlink /proc/self/ns/$kind)" = "$(readlink "/proc/$1/ns/$kind")" ]
    echo "$kind differs: $?"
  done
}

# The folder of a controller, on v1 or v2, with or without a cgroup namespace.
cgroup() {
  if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
    echo "/sys/fs/cgroup$(sed -n 's/^0:://p' /proc/self/cgroup)"
  else
    echo "/sys/fs/cgroup/$1"
  fi
}
knobs() { for name; do (cd "$(cgroup "${name%%.*}")" && show -s "$name"); done; }
cpu() { knobs cpu.shares cpu.cfs_quota_us cpu.cfs_period_us cpu.weight cpu.max; }
memory() { knobs memory.limit_in_bytes memory.soft_limit_in_bytes memory.max memory.high memory.low; }
eat() { dd if=/dev/zero of=/dev/null bs="$1" count=1 2>/dev/null; }

# Moves to a child cgroup, as systemd does.
nest() {
  own=$(cgroup memory)
  grep -qx $$ "$own/cgroup.procs" && mkdir "$own/init" && echo $$ >"$own/init/cgroup.procs" || exit
  [ ! -e "$own/cgroup.subtree_control" ] || echo +memory >"$own/cgroup.subtree_control" || exit
}

# System calls that depend on capabilities or seccomp, and act only on the container.
calls() {
  touch /tmp/file
  try chown 7:7 /tmp/file
  try mknod /tmp/null c 1 3
  try chroot / /bin/true
  try unshare -u true
  try unshare -U true
  try linux32 true
  try renice -n -1 0
  try ip link set lo mtu 9000
  try mount -t tmpfs none /data
}

forever() { while true; do sleep 3600 & wait; done; }
idle() { trap 'exit 0' TERM; echo idle; forever; }
be_stopped() { touch /dev/shm/stop; forever; }
leave_marks() { touch /tmp/mark /v/mark /dev/shm/mark; echo $$ >/dev/shm/pid; }

# Nobody keeps the output of a hook or a probe, so the main process prints it.
record() { "$@" >/dev/shm/partial; echo "hook: $?" >>/dev/shm/partial; mv /dev/shm/partial /dev/shm/output; }
replay() { await test -e /dev/shm/output; cat /dev/shm/output; }
