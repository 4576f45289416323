# The scripts of the .rpm. $1 is the number of versions that are installed afterwards.

%post
# Settings may hold passwords, and an upgrade keeps the mode of a file that was edited.
chmod -f o= /etc/orchestrator/config.yaml* /etc/default/orchestrator || true
if [ "$1" = 1 ]; then
  echo "Settings are in /etc/orchestrator/config.yaml. To start and use the cluster, run as root:"
  echo "  systemctl enable --now orchestrator"
  echo "  orchestrator get nodes --kubeconfig /etc/orchestrator/kubeconfig"
fi
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload || true
  # A restart leaves the pods running.
  [ "$1" = 1 ] || systemctl --no-block try-restart orchestrator.service || true
fi

%preun
if [ "$1" = 0 ]; then
  systemctl --quiet --no-reload disable orchestrator.service || true
  if [ -d /run/systemd/system ]; then
    /usr/bin/orchestrator down || echo "Pods may still be running; a reboot ends them." >&2
    systemctl stop orchestrator.service || true
  fi
fi

%postun
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then
  systemctl daemon-reload || true
fi
