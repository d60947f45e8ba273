#!/usr/bin/env bash
# Types the first block of commands of a page, each on the host of its prompt: guide.sh PROGRAM PAGE.
# guide.rs runs it in namespaces of its own.
set -eux
program=$1
mount -t tmpfs none /run
ip link add hub type bridge
ip addr add 10.0.0.9/24 dev hub
ip link set hub up
for n in 1 2 3; do
    ip netns add "host$n"
    ip link add "v$n" type veth peer name eth0 netns "host$n"
    ip link set "v$n" master hub up
    ip -n "host$n" addr add "10.0.0.$n/24" dev eth0
    ip -n "host$n" link set eth0 up
    ip -n "host$n" link set lo up
done

# Starts a role with only the files that the page says to copy, and waits until it listens.
serve() {
    local role=$1 port=$2
    shift 2
    [ -d "$host" ] || install -D -m 600 -t "$host/certs" certs/ca.crt certs/process.crt certs/process.key
    (cd "$host" && exec ip netns exec "$host" "$program" "role-$role" "$@") &
    until (: < "/dev/tcp/10.0.0.${host#host}/$port") 2> /dev/null; do sleep 0.1; done
}
tinykv-placement() { serve placement 2379 "$@"; }
tinykv-store() { serve store 20160 "$@"; }
tinykv-ctl() { "$program" "$@"; }

typed=0
# Without -r, a line that ends with a backslash goes on.
# shellcheck disable=SC2162
while read prompt command; do
    host=${prompt%$}
    eval "$command" < /dev/null
    typed=$((typed + 1))
done < <(awk '/^```$/ { exit } inside; /^```console/ { inside = 1 }' "$2")
[ "$typed" -le 10 ]

until [ "$(tinykv-ctl store list | grep -o '"up"' | wc -l)" = 3 ] && tinykv-ctl status; do sleep 0.2; done
for pair in shop:blog blog:shop; do
    own=${pair%:*}
    tinykv-ctl --token-file "certs/$own.token" put "$own/1" mine
    TINYKV_TOKEN=$(cat "certs/$own.token") tinykv-ctl get "${pair#*:}/1" 2>&1 | grep "user $own lacks read"
done
# The later blocks, with a password for the commands that ask for one.
while read -r command; do
    eval "$command" <<< "a long enough password"
done < <(sed -n 's/^\$ //p' "$2")

# A clone is used with the identity that made it.
hint=$(tinykv-ctl -o table clone create trial --port-offset 1000)
eval "${hint#*use it with: }"
tinykv-ctl clone delete trial --yes

# The saved profile must not take the commands that a playground prints.
ip link set lo up
"$program" playground --stores 1 --data-dir playground > playground.log &
until grep -q 'put greeting' playground.log; do sleep 0.1; done
grep -e '-u 127.0.0.1:2379 put greeting' playground.log

tinykv-ctl check --all
tinykv-ctl auth disable
tinykv-ctl status | grep "listens on 10.0.0.2:20160 without authentication"
