#!/bin/sh
# Installs the files of this folder in /etc/kv, for the systemd units of its nodes. Run it as root on their machine.
# It overwrites nothing but the list of shards, and is safe to repeat.
set -eu
archive=@ARCHIVE@
units=@UNITS@

# Calls a function with the unit and the data directory of each node.
for_each_node() {
  "$1" @UNIT@ @DATA@
}

fail() {
  printf 'nothing was installed: %s\n' "$1" >&2
  exit 1
}

kv_can_write() {
  setpriv --reuid kv --regid kv --init-groups test -w "$1" -a -x "$1"
}

without_shards() {
  grep -v -E '^(shard(-peers)? *=.*)?$' "$1"
}

# Whether an installed file is this one, or only lists other shards. `kv-node init --add-shard` changes those.
may_replace() {
  cmp -s "$1" "/etc/kv/$1" ||
    { grep -q '^shard-peers' "$1" && [ "$(without_shards "$1")" = "$(without_shards "/etc/kv/$1")" ]; }
}

# A new disk belongs to root. A directory with files may be another program's, so it keeps its owner.
prepare_directory() {
  if [ ! -d "$2" ] || [ -z "$(find "$2/" -mindepth 1 -maxdepth 1 ! -name lost+found)" ]; then
    install -d -m 700 -o kv -g kv "$2" || fail "cannot give $2 to the user kv"
  fi
  kv_can_write "$2" || fail "the user kv cannot write to $2: change its owner, or that of a directory above it"
}

# A unit lets its node write only to its default directory.
allow_directories() {
  override=/etc/systemd/system/$1.service.d/directories.conf
  if { [ "$2" != /var/lib/kv ] || [ -n "$archive" ]; } && [ ! -e "$override" ]; then
    install -D -m 644 /dev/stdin "$override" <<END
[Unit]
RequiresMountsFor="$2"
After=remote-fs.target

[Service]
ReadWritePaths="$2"${archive:+ $(printf '"-%s"' "$archive")}
END
  fi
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
  [ ! -e "/etc/kv/$file" ] || may_replace "$file" ||
    fail "/etc/kv/$file exists with other contents: move it away, unless a node still needs it"
done
for_each_node prepare_directory

install -d -m 755 /etc/kv
for file in *; do
  [ "$file" != install.sh ] || continue
  cmp -s "$file" "/etc/kv/$file" || install -m 600 "$file" /etc/kv/
  chown root:kv "/etc/kv/$file"
  chmod 640 "/etc/kv/$file"
done

for_each_node allow_directories
[ ! -d /run/systemd/system ] || systemctl daemon-reload
echo "installed. Start with: sudo systemctl enable --now $units"
