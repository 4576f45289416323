# The scripts of the .rpm. $1 is the number of versions that are installed afterwards.

%post
# Settings may hold passwords, and an upgrade keeps the mode of a file that was edited.
chmod -f o= /etc/default/store || true
systemd-sysusers store.conf
if [ "$1" = 1 ]; then
  echo "Settings are in /etc/default/store. To start the store, run: systemctl enable --now store"
fi
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload || true
  [ "$1" = 1 ] || systemctl --no-block try-restart store.service || true
fi

%preun
if [ "$1" = 0 ]; then
  systemctl --quiet --no-reload disable store.service || true
  [ ! -d /run/systemd/system ] || systemctl stop store.service || true
fi

%postun
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then
  systemctl daemon-reload || true
fi
