#!/bin/sh
# Installs or upgrades orchestrator and store from the downloads of a release: see --help.
#
# The whole script stands in braces, so a copy that was cut short on its way into a pipe does nothing.
{

# `assemble` writes the URL of a release into that release's copy of this script.
release_url=''

usage() {
  cat <<END
Installs or upgrades orchestrator, store or both. It changes nothing until every download
matches the release's SHA256SUMS.

Usage: install.sh [OPTIONS] PROGRAM...

  PROGRAM          orchestrator or store
  --url URL        the URL or local folder that has SHA256SUMS and the other downloads
                   [default: \$ORCHESTRATOR_DOWNLOAD_URL${release_url:+, or else $release_url}]
  --format FORMAT  deb, rpm or tarball [default: the system's package for root, unless the
                   program is in /usr/local/bin already; otherwise tarball]
  --prefix DIR     unpack the tarball there, with the programs in DIR/bin
                   [default: /usr/local for root, otherwise ~/.local]

Examples:
  sudo sh install.sh --url target/packages orchestrator    # the .deb also starts a cluster
  sh install.sh --url target/packages --prefix ~/tools orchestrator store
END
}

say() { printf '%s\n' "$@"; }
has() { command -v "$1" >/dev/null; }
is_root() { [ "$(id -u)" = 0 ]; }
has_systemd() { [ -d /run/systemd/system ]; }

fail() {
  say "error: $1" >&2
  exit "${2:-1}"
}

usage_error() { fail "$1; see --help" 2; }

set_option() {
  [ "$(say "$2" | wc -l)" = 1 ] || usage_error "the value of $1 has a newline"
  case $2 in
    '' | --*) usage_error "$1 needs a value" ;;
    # The shell does not expand the tilde of --prefix=~/tools.
    \~ | \~/*) value=$HOME${2#?} ;;
    *) value=$2 ;;
  esac
  case $1 in
    --url | ORCHESTRATOR_DOWNLOAD_URL) url=$value ;;
    --format) format=$value ;;
    --prefix) prefix=$value ;;
  esac
}

parse_arguments() {
  url=$release_url format='' prefix='' programs=''
  [ -z "${ORCHESTRATOR_DOWNLOAD_URL:-}" ] \
    || set_option ORCHESTRATOR_DOWNLOAD_URL "$ORCHESTRATOR_DOWNLOAD_URL"
  while [ $# -gt 0 ]; do
    case $1 in
      -h | --help) usage; exit ;;
      --url | --format | --prefix) set_option "$1" "${2:-}"; shift ;;
      --url=* | --format=* | --prefix=*) set_option "${1%%=*}" "${1#*=}" ;;
      orchestrator | store) case $programs in *"$1"*) ;; *) programs="$programs $1" ;; esac ;;
      *) usage_error "unknown argument '$1'" ;;
    esac
    shift
  done

  [ -n "$programs" ] || usage_error "name the programs to install, as in: orchestrator store"
  [ -n "$url" ] || usage_error "say where the downloads are, by --url or ORCHESTRATOR_DOWNLOAD_URL"
  case $url in
    http://* | https://*) ;;
    *) [ -d "${url#file://}" ] || usage_error "'$url' is neither a folder nor an http(s):// URL" ;;
  esac
  url=${url%/}
  case $format in
    '' | tarball) ;;
    deb | rpm)
      [ -z "$prefix" ] || usage_error "--prefix is only for --format tarball"
      is_root || usage_error "--format $format needs root"
      ;;
    *) usage_error "--format is deb, rpm or tarball, not '$format'" ;;
  esac
}

choose_prefix() {
  if [ -n "$prefix" ] || ! is_root; then
    format=tarball
    prefix=${prefix:-${HOME:?is not set, so give --prefix}/.local}
  fi
  case $prefix in
    '') prefix=/usr/local ;;
    /*) ;;
    *) prefix=$PWD/$prefix ;;
  esac
  prefix=${prefix%/}
}

check_machine() {
  machine=$(uname -sm)
  case $machine in
    'Linux x86_64') architecture=amd64 ;;
    'Linux aarch64') architecture=arm64 ;;
    *) fail "the downloads are for Linux on x86-64 and ARM64, not for $machine" ;;
  esac
  has sha256sum || fail "sha256sum is missing; install coreutils"
  [ "$format" != deb ] || has apt-get || fail "--format deb needs apt-get"
  [ "$format" != rpm ] || has dnf || fail "--format rpm needs dnf"
}

# Prints the format in which to install a program.
format_for() {
  if [ -n "$format" ]; then
    say "$format"
  elif [ -e "/usr/local/bin/$1" ]; then
    # That file comes first on the PATH, and would hide the program of a package.
    say tarball
  elif has apt-get; then
    say deb
  elif has dnf; then
    say rpm
  else
    say tarball
  fi
}

# The units of the tarballs name /usr/local, so another prefix gets no service.
is_system_wide() { [ "$prefix" = /usr/local ] && is_root; }

# systemd prefers a tarball's unit to a package's. With both, upgrading the package has no effect.
refuse_mixed_formats() {
  unit=lib/systemd/system/$1.service
  remove_package="remove the package with apt remove or dnf remove (apt purge deletes the data)"
  remove_tarball="run systemctl disable --now $1, and delete /usr/local/$unit and /usr/local/bin/$1"
  chosen=$(format_for "$1")
  [ "$chosen" != tarball ] || is_system_wide || return 0

  if [ -e "/usr/$unit" ] && [ -e "/usr/local/$unit" ]; then
    fail "$1 is installed from both a package and a tarball.
To keep the tarball, $remove_package.
That stops the service, so then run systemctl enable --now $1.
To keep the package, $remove_tarball"
  elif [ "$chosen" != tarball ] && [ -e "/usr/local/$unit" ]; then
    fail "$1 is installed from a tarball, which would hide the package.
To upgrade it, use --format tarball.
To change to the package, first $remove_tarball"
  elif [ "$chosen" = tarball ] && [ -e "/usr/$unit" ]; then
    fail "$1 is installed from a package, which the tarball would hide.
To upgrade it, use --format deb or --format rpm, without --prefix.
To change to the tarball, first $remove_package"
  fi
}

# Copies a file of the release into the scratch folder.
download() {
  say "Downloading $1"
  case $url in
    http://* | https://*)
      if has curl; then
        if [ -t 2 ]; then progress=--progress-bar; else progress=--silent; fi
        # A redirect may not lead from HTTPS to HTTP.
        curl --fail --show-error "$progress" --location --proto-redir "=https,${url%%:*}" \
          --retry 2 --connect-timeout 30 --speed-time 60 --output "$scratch/$1" "$url/$1"
      elif has wget; then
        wget -O "$scratch/$1" "$url/$1"
      else
        fail "neither curl nor wget is installed"
      fi
      ;;
    *) cp -- "${url#file://}/$1" "$scratch/$1" ;;
  esac || fail "cannot download $url/$1; nothing was installed"
}

# Leaves a program's verified download in the scratch folder, as PROGRAM.FORMAT.
download_program() {
  kind=$(format_for "$1")
  version='[0-9][0-9A-Za-z.+~-]*'
  case $kind in
    deb) pattern="$1_${version}_$architecture\.deb" ;;
    rpm) pattern="$1-$version\.${machine#Linux }\.rpm" ;;
    tarball) pattern="$1-$version-linux-$architecture\.tar\.gz" ;;
  esac
  line=$(grep -Ex "[0-9a-f]{64}  $pattern" "$scratch/SHA256SUMS") \
    || fail "$url/SHA256SUMS lists no $kind of $1 for $architecture"
  [ "$(say "$line" | wc -l)" = 1 ] \
    || fail "$url/SHA256SUMS lists more than one $kind of $1 for $architecture"

  file=${line##* }
  download "$file"
  [ "$(cd "$scratch" && sha256sum "$file")" = "$line" ] \
    || fail "$file does not match its checksum; nothing was installed"
  mv "$scratch/$file" "$scratch/$1.$kind"
}

# Removes the copies of a file that killed runs have left. Each name ends with the id of its process.
remove_stale_copies() {
  for copy in "$1".staged-by-*; do
    if [ -f "$copy" ] && [ ! -d "/proc/${copy##*-}" ]; then rm -f "$copy" || true; fi
  done
}

# Copies each file of a program's tarball beside its destination, and tries the program there.
# A full disk or an old glibc thus leaves the installed version whole.
stage_tarball() {
  mkdir "$scratch/$1"
  tar -xzpf "$scratch/$1.tarball" -C "$scratch/$1" --strip-components=1 \
    || fail "cannot unpack the tarball of $1; nothing was installed"
  is_system_wide || rm -rf "${scratch:?}/$1/lib" "${scratch:?}/$1/share/$1/apparmor-profile"

  (cd "$scratch/$1" && find . -type f) >"$scratch/files"
  while read -r file; do
    target=$prefix/${file#./}
    [ ! -d "$target" ] || fail "$target is a folder; nothing was installed"
    remove_stale_copies "$target"
    say "$target" >>"$scratch/staged"
    { mkdir -p "${target%/*}" && cp "$scratch/$1/$file" "$target.staged-by-$$"; } \
      || fail "cannot write $target; nothing was installed. --prefix chooses another folder"
  done <"$scratch/files"

  [ -x "$prefix/bin/$1.staged-by-$$" ] \
    || fail "programs cannot run in $prefix/bin, which may be mounted noexec; nothing was installed"
  "$prefix/bin/$1.staged-by-$$" --version >/dev/null \
    || fail "$1 does not run here; nothing was installed. A release needs glibc 2.34 or newer"
  sync "$prefix/bin/$1.staged-by-$$"
}

# A rename is atomic, and a running process keeps its old file.
commit_staged_files() {
  while read -r target; do mv -f "$target.staged-by-$$" "$target"; done <"$scratch/staged"
  : >"$scratch/staged"
}

clean_up() {
  while read -r target; do rm -f "$target.staged-by-$$" || true; done <"$scratch/staged"
  rm -rf "$scratch"
}

install_packages() {
  set -- "$scratch"/*.deb
  if [ -e "$1" ]; then
    # apt reads the files as the user _apt. Edited settings stay, since nobody could answer dpkg.
    chmod 755 "$scratch"
    # Without --reinstall, apt would keep a damaged program or another build of the same version.
    DEBIAN_FRONTEND=noninteractive apt-get install --yes --reinstall --no-remove \
      -o Dpkg::Options::=--force-confold "$@" \
      || fail "apt-get has failed; if it could not fetch a dependency, run: apt-get update"
  fi
  set -- "$scratch"/*.rpm
  if [ -e "$1" ]; then
    dnf install --assumeyes "$@" || fail "dnf has failed"
  fi
}

# Does for a tarball what the scripts of the .rpm do: it restarts only a service that runs.
update_service() {
  if [ -e "$prefix/lib/sysusers.d/$1.conf" ] && has systemd-sysusers; then
    systemd-sysusers "$1.conf"
  fi
  if has_systemd; then
    systemctl daemon-reload
    systemctl --no-block try-restart "$1.service"
  fi
}

say_next_steps() {
  if [ -e "$scratch/$1.tarball" ]; then folder=$prefix/bin; else folder=/usr/bin; fi
  say "" "Installed $folder/$1."
  found=$(command -v "$1") || found=''
  if [ -z "$found" ] || [ "$(readlink -f "$found")" != "$(readlink -f "$folder/$1")" ]; then
    say "Your PATH finds ${found:-no $1}, so run:" "  export PATH=\"$folder:\$PATH\""
  fi

  if is_system_wide && has_systemd; then
    say "Next, as root:"
    [ "$1" != store ] || say "  # For several members, first put settings into /etc/default/store."
    say "  systemctl enable --now $1"
    [ "$1" = store ] || say "  orchestrator get nodes --kubeconfig /etc/orchestrator/kubeconfig"
  else
    say "If it is running, restart it to use this version. Otherwise start it:"
    if [ "$1" = store ]; then say "  store --data-dir store-data"; else say "  orchestrator up"; fi
  fi
}

main() {
  set -eu
  umask 022
  parse_arguments "$@"
  choose_prefix
  check_machine
  for program in $programs; do refuse_mixed_formats "$program"; done

  scratch=$(mktemp -d)
  : >"$scratch/staged"
  trap clean_up EXIT
  trap 'exit 1' HUP PIPE
  trap 'fail "the installation was interrupted; run it again"' INT TERM

  download SHA256SUMS
  for program in $programs; do download_program "$program"; done
  say "The checksums match."

  for program in $programs; do
    if [ -e "$scratch/$program.tarball" ]; then stage_tarball "$program"; fi
  done
  install_packages
  commit_staged_files

  for program in $programs; do
    if [ -e "$scratch/$program.tarball" ] && is_system_wide; then update_service "$program"; fi
    say_next_steps "$program"
  done
}

main "$@" </dev/null
}
