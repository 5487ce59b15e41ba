#!/bin/sh
# Installs the files of this folder in /etc/kv, for the systemd unit kv-node.service. Run it as root on the node's
# machine. It overwrites nothing, and is safe to repeat.
set -eu
data=@DATA@
archive=@ARCHIVE@
override=/etc/systemd/system/kv-node.service.d/directories.conf

fail() {
  printf 'nothing was installed: %s\n' "$1" >&2
  exit 1
}

kv_can_write() {
  setpriv --reuid kv --regid kv --init-groups test -w "$1" -a -x "$1"
}

cd "$(dirname "$0")"
[ "$(id -u)" = 0 ] || fail "run this script as root"
id kv >/dev/null 2>&1 || fail "the user kv does not exist: install kv-node first"
command -v setpriv >/dev/null || fail "setpriv is missing: install util-linux"
[ -z "$archive" ] || [ -d "$archive" ] ||
  fail "$archive does not exist: create it on the volume that all nodes share, and let the user kv write to it"
[ -z "$archive" ] || kv_can_write "$archive" ||
  fail "the user kv cannot write to $archive: give it that permission, and the same user id on all machines"
for file in *; do
  [ ! -e "/etc/kv/$file" ] || cmp -s "$file" "/etc/kv/$file" ||
    fail "/etc/kv/$file exists with other contents: move it away, unless a node still needs it"
done

# A new disk belongs to root. A directory with files may be another program's, so it keeps its owner.
if [ ! -d "$data" ] || [ -z "$(find "$data/" -mindepth 1 -maxdepth 1 ! -name lost+found)" ]; then
  install -d -m 700 -o kv -g kv "$data" || fail "cannot give $data to the user kv"
fi
kv_can_write "$data" || fail "the user kv cannot write to $data: change its owner, or that of a directory above it"

install -d -m 755 /etc/kv
for file in *; do
  [ "$file" != install.sh ] || continue
  [ -e "/etc/kv/$file" ] || install -m 600 "$file" /etc/kv/
  chown root:kv "/etc/kv/$file"
  chmod 640 "/etc/kv/$file"
done

# The unit lets the node write only to /var/lib/kv.
if { [ "$data" != /var/lib/kv ] || [ -n "$archive" ]; } && [ ! -e "$override" ]; then
  install -D -m 644 /dev/stdin "$override" <<END
[Unit]
RequiresMountsFor="$data"
After=remote-fs.target

[Service]
ReadWritePaths="$data"${archive:+ $(printf '"-%s"' "$archive")}
END
fi
[ ! -d /run/systemd/system ] || systemctl daemon-reload
echo "installed. Start the node with: sudo systemctl enable --now kv-node"
