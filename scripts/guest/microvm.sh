# shellcheck shell=bash
# In the guest of scripts/guest-test.sh. QEMU emulates AMD's virtualization, so KVM works here on any machine, if slowly:
# the agent's probe, then a microVM under KVM with a route, a volume, exec, its memory cap and a verified backup.
set -x
modprobe --all --quiet kvm-amd kvm-intel || :
holdfast up --name one --data-dir /root/one --acme-directory off --node-lease 1h >/root/one.log 2>&1 &
eventually says '*one*kvm*' holdfast nodes --wide || eventually says '*one*kvm*' holdfast nodes --wide

cat >/root/holdfast.toml <<'TOML'
app = "web"
image = "oci:/root/image:web"
deploy = { stable = "1s" }
routes = [{ listen = 20080, process = "web" }]
volumes = [{ name = "data", process = "web", path = "/data", size = "32Mi", backup = { every = "1h", keep = 2 } }]
[processes.web]
runtime = "microvm"
memory = "32Mi"
command = ["/bin/sh", "-c", "echo served >/data/index.html; exec httpd -f -p 0.0.0.0:8080 -h /data"]
ports = [8080]
TOML
mkdir /root/backups
holdfast volumes store set /root/backups >/dev/null
holdfast apply -f /root/holdfast.toml --yes --timeout 300s
get() { (exec 3<>/dev/tcp/127.0.0.1/20080 && printf 'GET / HTTP/1.0\r\n\r\n' >&3 && timeout 20 cat <&3); }
eventually says '*served*' get

inside() { holdfast exec --app web -- sh -c "$1" </dev/null; }
expect "the clocks of the guest" "$(inside 'cat /sys/devices/system/clocksource/*/available_clocksource')" '*kvm-clock*'
expect "a command at the cap" "$(inside 'dd if=/dev/zero of=/dev/null bs=64M count=1; echo $?')" 137
eventually says '*served*' get
holdfast volumes backup data --app web
holdfast volumes verify data --app web
holdfast volumes show data --app web
