#!/usr/bin/env bash
# network.sh HOME REPOSITORY PROGRAM: a workstation and the machines 10.0.0.1 to 10.0.0.6, until standard input ends.
# It must run in namespaces of its own, which are those of the workstation. Each machine has its own network, /etc,
# /var/lib and /usr/local/bin, and all share /mnt. Programs in /run/bin stand in for ssh, systemd and the like.
set -euo pipefail
[ $$ = 1 ] || { echo "this would change the real machine" >&2 && exit 1; }
umask 022

mount --no-mtab -t tmpfs run /run
mkdir -p /run/{bin,home,machines,checkout/deploy,checkout/target/release}
touch /run/checkout/target/release/kv-node
mount --no-mtab --bind "$1" /run/home
mount --no-mtab --bind -o ro "$2/deploy" /run/checkout/deploy
mount --no-mtab --bind -o ro "$3" /run/checkout/target/release/kv-node
mkdir -p /run/home/{workstation,shared/{archive,backup}}
chmod 777 /run/home/shared/{archive,backup}

program() {
  { echo '#!/bin/bash -eu' && cat; } >"/run/bin/$1"
  chmod 755 "/run/bin/$1"
}

program cargo </dev/null
program ssh <<'END'
[ "$1" != -t ] || shift
exec nsenter --target "$(cat "/run/machines/$1")" --mount --net bash -c "cd /run/home/$1/user; ${*:2}"
END
program scp <<'END'
cp "$1" "$2" "/run/home/${3%%:*}/user/${3#*:}"
END
program sudo <<'END'
[ "$1" = -u ] || exec "$@"
exec setpriv --reuid "$2" --regid "$2" --clear-groups "${@:3}"
END
program systemctl <<'END'
# The files of the unit kv-node are /var/lib/pid and /var/lib/journal. Those of kv-node@2 end with @2.
start() {
  instance=${1#kv-node}
  setting() { sed -n "s/%i/${instance#@}/g; s/^$1=//p" "/etc/systemd/system/kv-node${instance:+@}.service"; }
  journal=/var/lib/journal$instance
  [ ! -e "/var/lib/pid$instance" ] || return 0
  touch "$journal"
  starts=$(grep -c ' ready ' "$journal" || true)
  sudo -u "$(setting User)" $(setting ExecStart) >>"$journal" 2>&1 </dev/null &
  echo $! >"/var/lib/pid$instance"
  until [ "$(grep -c ' ready ' "$journal")" != "$starts" ]; do
    kill -0 $! || { cat "$journal" && exit 1; }
    sleep 0.02
  done
}
start_proxy() {
  unit=/run/checkout/deploy/systemd/kv-node-proxy.service
  set -a
  . "$(sed -n 's/^EnvironmentFile=//p' $unit)"
  eval "exec sudo -u kv $(sed -n 's/^ExecStart=//p' $unit) --listen 127.0.0.1:6379" >/var/lib/journal-proxy 2>&1 </dev/null &
  echo $! >/var/lib/pid-proxy
}
end() {
  pid=/var/lib/pid${2#kv-node}
  [ -e "$pid" ] || return 0
  kill -s "$1" "$(cat "$pid")"
  tail --pid "$(cat "$pid")" --sleep-interval 0.02 -f /dev/null
  rm "$pid"
}
cd /
case $* in
daemon-reload) ;;
"enable --now kv-node-proxy.socket kv-node-proxy") start_proxy ;;
"restart kv-node-proxy") end TERM "$2" && start_proxy ;;
"enable --now "*) for unit in "${@:3}"; do start "$unit"; done ;;
"disable --now "*) end TERM "$3" ;;
"is-active --quiet "*) [ -e "/var/lib/pid${3#kv-node}" ] ;;
"start "*) start "$2" ;;
"stop "*) end TERM "$2" ;;
"kill "*) end KILL "$2" ;;
"restart "*) end TERM "$2" && start "$2" ;;
*) exit 1 ;;
esac
END

ip link set lo up
ip link add name hub type bridge
ip address add 10.0.0.100/24 dev hub
ip link set hub up
for number in 1 2 3 4 5 6; do
  host=10.0.0.$number
  root=/run/home/$host
  mkdir -p "$root"/{etc/systemd/system,lib,bin,user}
  echo 'root:x:0:0::/root:/bin/sh' >"$root/etc/passwd"
  echo 'root:x:0:' >"$root/etc/group"
  echo 'hosts: files' >"$root/etc/nsswitch.conf"
  for other in 1 2 3 4 5 6; do echo "10.0.0.$other db$other"; done >"$root/etc/hosts"
  ln -s "$host" "/run/machines/db$number"
  ln -s "$host" "/run/home/db$number"

  ip netns add "$host"
  ip link add name "port$number" type veth peer name eth0 netns "$host"
  ip link set "port$number" master hub up
  nsenter "--net=/run/netns/$host" unshare --mount bash -ec "
    ip address add $host/24 dev eth0; ip link set eth0 up; ip link set lo up
    mount --no-mtab --bind $root/lib /var/lib
    mount --no-mtab --bind $root/bin /usr/local/bin
    mount --no-mtab --bind /run/home/shared /mnt
    mount --no-mtab --bind $root/etc /etc
    echo \$\$ >/run/machines/$host
    exec sleep infinity" &
  until [ -s "/run/machines/$host" ]; do
    kill -0 $!
    sleep 0.01
  done
done

echo ready
cat >/dev/null
