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

cd "$(dirname "$0")"
[ "$(id -u)" = 0 ] || fail "run this script as root"
id kv >/dev/null 2>&1 || fail "the user kv does not exist: install kv-node first"
[ -z "$archive" ] || [ -d "$archive" ] ||
  fail "$archive does not exist: create it on the volume that all nodes share, and let the user kv write to it"
for file in *; do
  [ ! -e "/etc/kv/$file" ] || cmp -s "$file" "/etc/kv/$file" ||
    fail "/etc/kv/$file exists with other contents: move it away, unless a node still needs it"
done

install -d -m 755 /etc/kv
for file in *; do
  [ "$file" != install.sh ] || continue
  [ -e "/etc/kv/$file" ] || install -m 600 "$file" /etc/kv/
  chown root:kv "/etc/kv/$file"
  chmod 640 "/etc/kv/$file"
done
[ -d "$data" ] || install -d -m 700 -o kv -g kv "$data"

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
