#!/bin/sh
# Installs what the user $1 lacks to run containers, and prints a line for each change.
set -eu
user=$1
ids=65536

lacks() { ! command -v "$1" >/dev/null; }

# Docker's packages bring their own runc, and apt would remove them to install Debian's.
apt_install() {
  DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-remove --no-install-recommends -o DPkg::Lock::Timeout=120 "$@"
}

# useradd gives a system user no subordinate ids. The new ones follow all that are taken.
add_ids() {
  file=/etc/sub$1
  [ -e "$file" ] || install -m 644 /dev/null "$file"
  if cut -d: -f1 "$file" | grep -qxF -e "$user" -e "$(id -u "$user")"; then return; fi
  first=$(awk -F: -v end=100000 '$2 + $3 > end { end = $2 + $3 } END { printf "%.0f", end }' "$file")
  usermod "--add-sub$1s" "$first-$((first + ids - 1))" "$user"
  echo "changed: $file"
}

too_old() {
  echo "$1: containers need Podman 4.3, so use a system that has it, such as Ubuntu 24.04 or Debian 12" >&2
  exit 1
}

system=$(. /etc/os-release && echo "$ID ${VERSION_ID:-}")
set --
if lacks podman; then
  case $system in "ubuntu 22.04" | "debian 11") too_old "$system offers only Podman 3" ;; esac
  set -- podman
else
  version=$(podman --version)
  case ${version##* } in [0-3].* | 4.[0-2].*) too_old "this host has $version" ;; esac
fi
# Podman's package brings crun, which suffices on cgroup v2.
if lacks runc && [ ! -e /sys/fs/cgroup/cgroup.controllers ]; then set -- "$@" runc; fi
if lacks newuidmap && ! lacks apt-get; then set -- "$@" uidmap; fi
if [ $# -gt 0 ]; then
  if lacks apt-get; then
    if [ "${system% *}" = amzn ] && lacks podman; then dnf install --assumeyes spal-release >/dev/null; fi
    dnf install --assumeyes "$@" >/dev/null
  elif ! apt_install "$@" >/dev/null 2>&1; then
    timeout 120 apt-get update >/dev/null
    apt_install "$@" >/dev/null
  fi
  echo "changed: installed $*"
fi
if ! grep -s '^subid:' /etc/nsswitch.conf | grep -qv files; then # else a directory service has them
  add_ids uid
  add_ids gid
fi
