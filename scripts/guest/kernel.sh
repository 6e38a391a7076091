# shellcheck shell=bash
# In the guest of scripts/guest-test.sh. What depends on a full kernel: its own WireGuard between two hosts, NAT64
# for an app on 0.0.0.0, the address of edges, exec, run, usage and a changed cap with control groups of version 2, a volume
# that grows while it is mounted, a wake through the edge of another host, and the comparison of snapshots in its btrfs.
set -x
modprobe loop
/root/pool-tests changes:: --test-threads 2 | tee /root/pool-tests.log
expect "the tests of the pool" "$(cat /root/pool-tests.log)" '*test result: ok. [1-9]*'

rm /usr/bin/wireguard-go
two() { nsenter --net=/run/netns/two "$@"; }
ip netns add two
ip link add eth1 type veth peer name eth1 netns two
ip address add 10.77.0.1/24 dev eth1 && ip link set eth1 up
two sh -ec 'ip link set lo up; ip address add 10.77.0.2/24 dev eth1; ip link set eth1 up'

holdfast up --name one --listen 0.0.0.0:7070 --data-dir /root/one --acme-directory off --node-lease 1h >/root/one.log 2>&1 &
eventually says '*one*' holdfast nodes
token=$(holdfast nodes join-token | grep -om1 'hf_[^ ]*')
two holdfast join https://10.77.0.1:7070 --token "$token" --name two --label host=two --data-dir /root/two --foreground \
    >/root/two.log 2>&1 &
eventually says '*up*1420*up*1420*' holdfast nodes links
expect "the tunnel" "$(ip -brief link show type wireguard)" 'hfw*'

cat >/root/holdfast.toml <<'TOML'
schema = 1
app = "web"
image = { ref = "oci:/root/image:web" }
deploy = { stable = "1s" }
routes = [
  { mode = "tcp", listen = 20080, process = "web", port = "http" },
  { host = "web.test", process = "web", port = "http", http = { redirect = false } },
]
volumes = [{ name = "data", process = "web", path = "/data", size = "32Mi", backup = { every = "1h", keep = 2 } }]
[processes.web]
memory = "64Mi"
command = ["/bin/sh", "-c", "echo served >/data/index.html; exec httpd -f -p 0.0.0.0:8080 -h /data"]
ports = [{ name = "http", port = 8080 }]
placement = { require = { host = "two" } }
TOML
mkdir /root/backups
holdfast volumes store set /root/backups >/dev/null
holdfast apply -f /root/holdfast.toml --yes --timeout 300s
get() { (exec 3<>/dev/tcp/10.77.0.1/20080 && printf 'GET / HTTP/1.0\r\n\r\n' >&3 && timeout 20 cat <&3); }
eventually says '*served*' get
holdfast exec --app web -- sh -c 'mkdir /data/cgi-bin; cd /data/cgi-bin; cat >who; chmod +x who' <<'CGI'
#!/bin/sh
printf 'Content-Type: text/plain\r\n\r\nfrom %s\n' "$REMOTE_ADDR"
CGI
who() { (exec 3<>/dev/tcp/10.77.0.1/80 && printf 'GET /cgi-bin/who HTTP/1.0\r\nHost: web.test\r\n\r\n' >&3 && timeout 20 cat <&3); }
eventually says '*from 10.255.255.255*' who

expect "the group of a command" "$(holdfast exec --app web -- sh -c 'cat /proc/self/cgroup' </dev/null)" '0::/exec-*'
expect "the cap of a run" "$(holdfast run --app web --without-volumes -- sh -c 'cat /sys/fs/cgroup/memory.max' </dev/null)" 67108864
expect "a call by name" "$(holdfast run --app web --without-volumes -- sh -c 'wget -qO- http://web:8080' </dev/null)" served
eventually says '*"memory_bytes":[1-9]*' holdfast top --app web --json

key=$(wg show all peers)
holdfast nodes rotate-key two
has_new_key() { [ "$(wg show all peers)" != "$key" ]; }
eventually has_new_key
eventually says '*served*' get

instance=$(holdfast ps --app web | grep -o 'ins_[0-9A-Z]*')
holdfast volumes grow data --app web --size 128Mi
has_grown() { df -m --output=size,target | awk '/vol_/ && $1 > 100 { grown = 1 } END { exit !grown }'; }
eventually has_grown
expect "the instance" "$(holdfast ps --app web)" "*$instance*ready*"
holdfast volumes snapshot data --app web
holdfast volumes backup data --app web
holdfast volumes verify data --app web
holdfast volumes show data --app web

holdfast scale --app web --memory 32Mi
expect "the lower cap" "$(holdfast exec --app web -- sh -c 'cat /sys/fs/cgroup/memory.max' </dev/null)" 33554432
expect "the instance" "$(holdfast ps --app web)" "*$instance*ready*"
eventually says '*"peak":"[1-9]*' holdfast memory --json

sed -i '1a sleep_after = "5s"' /root/holdfast.toml
holdfast apply -f /root/holdfast.toml --yes --timeout 300s
eventually says '*asleep*' holdfast ps --app web
expect "the first answer after a sleep" "$(who)" '*from 10.255.255.255*'
