#!/bin/sh
# Installs the files of this folder in /etc/kv-node, for the systemd unit kv-node-proxy.service. Run it as root on a
# machine with an application, also beside a running proxy. It replaces earlier files, and keeps a numbered backup of
# a changed proxy.env.
set -eu

fail() {
  printf 'nothing was installed: %s\n' "$1" >&2
  exit 1
}

# put FILE OPTION...: a running proxy reads its password and the CA at any time, so each file appears whole.
put() {
  file=$1
  shift
  install "$@" "$file" "/etc/kv-node/.$file.new"
  mv -f "/etc/kv-node/.$file.new" "/etc/kv-node/$file"
}

cd "$(dirname "$0")"
[ "$(id -u)" = 0 ] || fail "run this script as root"
id kv >/dev/null 2>&1 || fail "the user kv does not exist: install kv-node first"

install -d -m 755 /etc/kv-node
put proxy-password -m 600 -o kv -g kv
put kv-authority.pem -m 644
if [ -e /etc/kv-node/proxy.env ] && ! cmp -s proxy.env /etc/kv-node/proxy.env; then
  cp --force --backup=numbered /etc/kv-node/proxy.env /etc/kv-node/proxy.env
fi
put proxy.env -m 644

# A restart would close the connections of its clients, and the socket unit cannot start while the proxy has its port.
if systemctl is-active --quiet kv-node-proxy 2>/dev/null; then
  echo "installed. The running proxy uses the password and the CA by itself, and proxy.env from its next start on."
  echo "If you have changed PROXY_OPTIONS or KV_USER, run: sudo systemctl restart kv-node-proxy"
else
  echo "installed. Start the proxy with: sudo systemctl enable --now kv-node-proxy.socket kv-node-proxy"
fi
