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

set --
if lacks podman; then set -- podman; fi
if ! lacks apt-get; then
  if lacks runc; then set -- "$@" runc; fi
  if lacks newuidmap; then set -- "$@" uidmap; fi
fi
if [ $# -gt 0 ]; then
  if lacks apt-get; then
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
