#!/bin/bash
# The first process of a machine, in new namespaces. Gives it a root of its own, then waits.
#
# machine.sh FOLDER NAME ORCHESTRATOR
set -eu
cd "$1"
hostname "$2"

# The host's files show through, and no change reaches them. Containers need a real disk.
mkdir memory root
mount -t tmpfs memory memory
mkdir memory/changes memory/work
mount -t overlay root -o lowerdir=/,upperdir=memory/changes,workdir=memory/work root
for folder in opt root tmp var/lib var/log; do
  mkdir -p "disk/$folder"
  mount --bind "disk/$folder" "root/$folder"
done
chmod 1777 root/tmp
rm -rf root/etc/{cni,kubernetes,orchestrator,hosts,resolv.conf} root/usr/local/bin/orchestrator
cp -R etc root/
touch root/usr/local/bin/orchestrator
mount --bind -o ro "$3" root/usr/local/bin/orchestrator

mount --rbind /dev root/dev
mount -t tmpfs -o mode=755 run root/run
mount -t proc proc root/proc
mount -t sysfs sys root/sys
findmnt --submounts --raw --noheadings --output TARGET,FSTYPE,FS-OPTIONS /sys/fs/cgroup |
  while read -r target type options; do
    mkdir -p "root$target"
    mount -t "$type" -o "$options" "$type" "root$target"
  done

cd root
pivot_root . mnt
umount --lazy /mnt
cd /
# As systemd does.
mount --make-rshared /

# A cgroup of version 2 that hands controllers down can hold no process.
if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
  mkdir /sys/fs/cgroup/init.scope
  echo 0 >/sys/fs/cgroup/init.scope/cgroup.procs
fi
echo ready

# Bash reaps the orphans while it waits. The machine ends with the runner, which holds the pipe.
cat
