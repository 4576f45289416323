# shellcheck shell=bash
# A small machine under QEMU: Debian's cloud kernel, and a RAM disk with BusyBox and chosen programs.
# It needs no disk image and no systemd, so it costs far less than the machine of vm.py. It has
# cgroup v2 alone, and no network device.
#
# A suite defines `say`, sources this file at the top of the repository, and calls `carry` and `boot`.
# Needs (apt): qemu-system-x86 busybox-static cpio. Exits with 3 where the machine cannot run.

[ "$(uname -m)" = x86_64 ] || { say "only x86_64 is supported"; exit 3; }
keep=$(realpath -m "${CARGO_TARGET_DIR:-target}/ramdisk")
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
root=$scratch/root

# The kernel is fetched once, and never installed.
fetch_kernel() {
  local package
  [ ! -f "$keep/vmlinuz" ] || return 0
  package=$(apt-cache search '^linux-image-6\.1\.0-[0-9]+-cloud-amd64$' | sort -V | awk 'END { print $1 }')
  [ -n "$package" ] || { say "this system's packages hold no linux-image-6.1.0-*-cloud-amd64"; exit 3; }

  say "fetching $package"
  (cd "$scratch" && apt-get download -qq "$package" 2>/dev/null && dpkg-deb -x linux-image-*.deb kernel)
  mkdir -p "$keep"
  rm -rf "$keep/modules" && mv "$scratch/kernel/lib/modules" "$keep/modules"
  mv "$scratch"/kernel/boot/vmlinuz-* "$keep/vmlinuz"
}

# carry PROGRAM PLACE: copies a program into the guest, with the libraries that it loads.
carry() {
  local program=$1 place=$2 library
  mkdir -p "$root$(dirname "$place")"
  strip -o "$root$place" "$program" 2>/dev/null || cp "$program" "$root$place"
  chmod 755 "$root$place"
  { ldd "$program" 2>/dev/null | grep -oE '/[^ ]+' || true; } | while read -r library; do
    # The guest has no ld.so.cache, so it looks only in the system's folders.
    case $library in
      /lib* | /usr/lib*) place=$library ;;
      *) place=/usr/lib/${library##*/} ;;
    esac
    [ -e "$root$place" ] || install -D "$(readlink -f "$library")" "$root$place"
  done
}

add_base_system() {
  local applet
  mkdir -p "$root"/{bin,sbin,proc,sys,dev,tmp,run,root,etc,lib/modules,usr/bin,var/log,var/lib}
  cp "$(command -v busybox)" "$root/bin/busybox"
  for applet in sh mount umount mkdir cp ls cat echo sleep modprobe switch_root poweroff ln uname \
    head tail id mknod stat unshare; do
    ln -s busybox "$root/bin/$applet"
  done
  # The kernel loads modules on demand by this path.
  ln -s /bin/busybox "$root/sbin/modprobe"
  carry "$(command -v ip)" "$(command -v ip)"

  ln -s /run "$root/var/run"
  printf 'root:x:0:0::/root:/bin/sh\nnobody:x:65534:65534::/:/bin/sh\n' >"$root/etc/passwd"
  printf 'root:x:0:\n' >"$root/etc/group"
  printf '127.0.0.1 localhost\n' >"$root/etc/hosts"
}

# The modules that containers and their networks may need, and loop devices as disks.
add_modules() {
  local version
  version=$(ls "$keep/modules")
  mkdir -p "$root/lib/modules/$version"
  (
    cd "$keep/modules/$version" &&
      cp -R --parents modules.{builtin,order} kernel/{net,fs/overlayfs,lib,crypto,arch/x86/crypto} \
        kernel/drivers/{net/veth.ko,net/wireguard,block/loop.ko} "$root/lib/modules/$version"
  )
  depmod -b "$root" "$version" 2>/dev/null || busybox depmod -b "$root" "$version"
}

# boot SECONDS QEMU_FLAGS...: the guest runs the script on the standard input. Fails if that does.
boot() {
  cat >"$root/suite"

  # The initial RAM disk cannot be left by pivot_root, which containers need, so the first process
  # moves everything to a tmpfs.
  cat >"$root/init" <<'INIT'
#!/bin/sh
mkdir /sysroot
mount -t tmpfs -o mode=755,size=90% none /sysroot
for each in /*; do [ "$each" = /sysroot ] || cp -a "$each" /sysroot/; done
exec switch_root /sysroot /second
INIT
  cat >"$root/second" <<'SECOND'
#!/bin/sh
export PATH=/bin:/sbin:/usr/bin:/usr/sbin HOME=/root RUST_BACKTRACE=1
mount -t proc none /proc
mount -t sysfs none /sys
mount -t devtmpfs none /dev
mkdir -p /dev/pts /dev/shm
mount -t devpts none /dev/pts
mount -t tmpfs none /run
mount -t cgroup2 none /sys/fs/cgroup
echo "+cpu +memory +pids +cpuset +io" > /sys/fs/cgroup/cgroup.subtree_control
for module in overlay loop veth bridge br_netfilter nft_chain_nat nft_masq nft_reject_inet nft_fib_inet nft_numgen nf_conntrack_netlink; do
  modprobe $module
done
ip link set lo up
sh /suite
echo "the guest has ended with $?"
poweroff -f
SECOND
  chmod 755 "$root/init" "$root/second"
  (cd "$root" && find . | cpio -o -H newc --quiet) >"$scratch/initrd"

  say "booting"
  timeout "$1" qemu-system-x86_64 -m 3072 "${@:2}" -nographic -no-reboot -nodefaults -serial stdio \
    -accel tcg,thread=multi -kernel "$keep/vmlinuz" -initrd "$scratch/initrd" \
    -append "console=ttyS0 quiet norandmaps mitigations=off panic=-1 cgroup_no_v1=all" </dev/null |
    sed -u 's/\r//g' | tee "$scratch/console"
  grep -q 'the guest has ended with 0$' "$scratch/console" || { say "the suite has failed" >&2; return 1; }
}

fetch_kernel
add_base_system
add_modules
