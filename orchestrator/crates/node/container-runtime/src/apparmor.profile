# The default profile of containers. It includes no file, so it is the same on every distribution.
profile NAME flags=(attach_disconnected,mediate_deleted) {
  # Namespaces, capabilities and mounts decide on these. Every program that the container executes
  # stays in this profile, whatever profile the node has for a program at the same path.
  file,
  capability,
  network,
  unix,
  umount,

  # Whether another process may signal or inspect a container is up to that process's own profile.
  # A container reaches only its like.
  signal (receive),
  signal (send) peer=NAME,
  signal (send) set=(exists),
  ptrace (readby, tracedby),
  ptrace (read, trace) peer=NAME,

  deny mount,

  # The node's kernel is not a container's to configure, even where /proc and /sys are writable.
  # That leaves /proc/PID, /proc/sys/kernel/shm* and /sys/fs/cgroup.
  deny /proc/* w,
  deny /proc/{acpi,asound,bus,driver,dynamic_debug,fs,irq,pressure,scsi,tty}/** w,
  deny /proc/sys/{[^k],k[^e]}** w,
  deny /proc/sys/kernel/{[^s],s[^h],sh[^m]}** w,
  deny /sys/{[^f],f[^s]}*/** wklx,
  deny /sys/fs/{[^c],c[^g]}*/** wklx,

  # Memory, firmware tables, security policy and power counters may not be read either.
  deny /proc/{kcore,sysrq-trigger} rwklx,
  deny /sys/{firmware,kernel/security,devices/virtual/powercap}/** rwklx,
}
