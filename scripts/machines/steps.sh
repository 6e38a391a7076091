# shellcheck disable=SC2154 # test.sh sources this file, and sets its variables.
# shellcheck shell=bash
# The steps of test.sh.

from_release=(--release-url "$releases" --release-key "$TMPDIR/key.pub")
# The machines that are in the cluster.
hosts=(one)

published() { [ -d "$lab/releases/download/v$1" ] || publish "$@"; }

# deploy REPLICAS deploys a web server, which answers at port 80 of each host.
deploy() {
    cat >"$lab/holdfast.toml" <<END
app = "hello"
image.ref = "busybox:stable"
deploy.stable = "1s"
processes.web = { replicas = $1, memory = "32Mi", ports = [8080], command = ["httpd", "-f", "-p", "8080", "-h", "/www"] }
routes = [{ process = "web", host = "hello.apps.test", http.redirect = false }]
END
    holdfast apply --yes -f "$lab/holdfast.toml"
}

# The app answers through each edge from each instance, and its instances reach each other and the outside by name.
app_works() {
    local host instance
    for host in "${hosts[@]}"; do
        for _ in 1 2 3 4; do prints hello curl -fsS -m 20 -H 'Host: hello.apps.test' "http://192.0.2.${number[$host]}/"; done
    done
    local instances
    instances=$(holdfast ps --app hello --json | grep -o 'ins_[0-9A-Z]*' | sort -u)
    equal "the number of instances" "$(wc -w <<<"$instances")" ${#hosts[@]}
    for instance in $instances; do
        prints outside timeout 30 holdfast exec --app hello --instance "$instance" -- sh -ec \
            'for i in 1 2 3 4 5 6; do wget -qO- web:8080; done; wget -qO- outside.test:8000' </dev/null
    done
    [ ! -e "$lab/orders" ] || keeps_orders
}

sql() { timeout 120 holdfast db shell --app shop -c "$1" </dev/null; }

# The database takes a new row, and has every row that it has acknowledged before.
keeps_orders() {
    sql "insert into orders default values returning 'order-' || id" | grep -o 'order-[0-9]*' >>"$lab/orders" || fail "no row was written"
    equal "what the database has lost" "$(sql "select 'order-' || id from orders" | grep -o 'order-[0-9]*' | sort | comm -13 - <(sort "$lab/orders"))" ""
}

# The first process of each instance, on each host.
instance_pids() {
    for host in "${hosts[@]}"; do on "$host" 'grep -H . $(find /var/lib/holdfast -maxdepth 6 -name pid -path "*/ins_*") /dev/null'; done
}

# keeps_instances COMMAND… fails if the command has restarted an instance.
keeps_instances() {
    local before
    before=$(instance_pids)
    "$@"
    eventually app_works
    equal "what runs" "$(instance_pids)" "$before"
}

# runs VERSION: the cluster and dpkg agree that all hosts have it.
runs() {
    for host in "${hosts[@]}"; do
        eventually prints "^$host +$1" holdfast upgrade status
        equal "the package on $host" "$(on "$host" "dpkg-query --show --showformat '\${db:Status-Status} \${Version}' holdfast")" "installed $1"
    done
}

has_no_holdfast() {
    equal "what $1 has of Holdfast" "$(on "$1" 'ls -d /var/lib/holdfast* /etc/holdfast /usr/{bin,lib}/holdfast 2>/dev/null' || true)" ""
}

# Runs setup again on every host, which adds the rules for a new neighbour.
set_up_again() {
    prints "$1" holdfast setup root@one --yes
    [ ${#hosts[@]} = 1 ] || prints "$1" holdfast setup --join root@two --yes
}

on_all() { for host in "${hosts[@]}"; do on "$host" "$@"; done; }

# change_release VERSION COMMAND publishes a release after the command has changed the files of its package.
change_release() {
    publish "$1"
    dpkg-deb --raw-extract "$(package "$1")" "$lab/changed"
    (cd "$lab/changed" && eval "$2")
    dpkg-deb -Znone --build "$lab/changed" "$(package "$1")" >/dev/null
    rm -r "$lab/changed"
    release "$1" release-sign
}

bad_input() {
    published 1.0.0
    await_boot one
    echo "192.0.2.11 $(cat "$lab/key.pub")" >"$lab/other_hosts"
    refuses "host key of one is not the one" holdfast setup root@one --yes "${from_release[@]}" -o "UserKnownHostsFile=$lab/other_hosts"
    refuses "cannot log in to three" holdfast setup root@three --yes "${from_release[@]}"
    refuses "guest cannot use sudo" holdfast setup guest@one --yes "${from_release[@]}"
    refuses "confirmation required" holdfast setup root@one "${from_release[@]}" </dev/null
    refuses "not signed by a key" holdfast setup root@one --yes --release-url "$releases" --release-key "$project/target/machines/key.pub"
    mkdir -p "$lab/foreign/DEBIAN"
    dpkg-deb --field "$(package 1.0.0)" | sed 's/^Architecture: .*/Architecture: arm64/' >"$lab/foreign/DEBIAN/control"
    dpkg-deb --build "$lab/foreign" >/dev/null
    refuses "foreign.deb is for arm64" holdfast setup root@one --yes --package "$lab/foreign.deb"

    on one 'systemctl start nginx && mkdir /var/lib/holdfast && mount -t tmpfs -o size=100m small /var/lib/holdfast'
    refuses "has 100 MiB free" holdfast setup root@one --yes "${from_release[@]}" | tee "$lab/output"
    prints "nginx uses port 80" cat "$lab/output"
    on one 'systemctl stop nginx && umount /var/lib/holdfast && rmdir /var/lib/holdfast'
    has_no_holdfast one

    # The connection is cut while dpkg runs. The next step finishes this installation.
    refuses "connection to one was lost" holdfast setup admin@one --yes "${from_release[@]}" &
    on one 'timeout 600 sh -c "until grep -qs Unpacking /var/log/holdfast-install.log; do sleep 0.2; done"'
    pkill -KILL --full '^ssh: /tmp/holdfast.*mux'
    wait $!
}

first_machine() {
    published 1.0.0
    curl -fsS "$releases/latest/download/install.sh" | HOLDFAST_BIN_DIR=$HOME/bin sh
    await_boot one
    "$HOME/bin/holdfast" setup admin@one --yes "${from_release[@]}" | tee "$lab/output"
    sed -n 's/.*with the password \([^ ]*\) .*/\1/p' "$lab/output" |
        HOLDFAST_CONFIG=$lab/other.toml holdfast login ann --server "$(holdfast contexts | grep -o 'https://[^ ]*')"
    prints "type=.password" curl -fsSkL -H 'Accept: text/html' "$(grep -o 'https://[^ ]*:7070/' "$lab/output")"
    deploy 1
    eventually app_works
    local tokens
    tokens=$(holdfast tokens | wc -l)
    keeps_instances prints "keep Holdfast 1.0.0" holdfast setup root@one --yes
    equal "the number of tokens" "$(holdfast tokens | wc -l)" "$tokens"
}

# The short form of that, for a short image.
from_package() {
    local file
    file=$(PROGRAM=$program PACKAGES=holdfast COMPRESSION=none OUT=$lab "$project/scripts/package.sh")
    await_boot one
    holdfast setup admin@one --yes --package "$file"
    deploy 1
    eventually app_works
    equal "the cap of memory" "$(on one 'cat /sys/fs/cgroup/holdfast-*/ins_*/memory.max' | sort -u)" $((32 << 20))
}

has_room() { [ "$(holdfast volumes show data --app files --json | jq -r .free | numfmt --from=auto)" -gt $(($1 << 20)) ]; }

# A volume grows under a running app. That needs CAP_SYS_RESOURCE, which the other tests may lack.
volume_growth() {
    cat >"$lab/files.toml" <<END
app = "files"
image.ref = "busybox:stable"
deploy.stable = "1s"
processes.web = { memory = "32Mi", ports = [8080], command = ["httpd", "-f", "-p", "8080", "-h", "/www"] }
volumes = [{ name = "data", process = "web", path = "/data", size = "64Mi", grows = true }]
END
    holdfast apply --yes -f "$lab/files.toml"
    local before
    before=$(instance_pids)

    # The second file does not fit into the first size.
    holdfast exec --app files -- busybox dd if=/dev/zero of=/data/one bs=1M count=40 conv=fsync </dev/null
    eventually has_room 60
    holdfast exec --app files -- busybox dd if=/dev/zero of=/data/two bs=1M count=50 conv=fsync </dev/null
    equal "what runs" "$(instance_pids)" "$before"
    holdfast stop --app files
}

# Runs the code blocks of the manual's tutorial from its third section on. A directory stands in for the bucket, and an
# uploaded certificate for Let's Encrypt.
tutorial() (
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30 -subj /CN=tutorial -keyout key.pem -out cert.pem \
        -addext 'subjectAltName=DNS:*.apps.example.com' -addext basicConstraints=CA:FALSE 2>/dev/null
    # The server's clock may be a moment behind the certificate's start.
    eventually holdfast certs upload --cert cert.pem --key key.pem
    holdfast domain set apps.example.com
    on one mkdir /var/backups/holdfast
    sed -n '/^## 3\./,$p' "$project/docs/getting-started/tutorial.md" | awk '
        /^```dockerfile/ { print "cat >Dockerfile <<END"; end = "END"; next }
        /^```toml/ { print "cat >holdfast.toml <<END"; end = "END"; next }
        /^```sh/ { end = ":"; next }
        /^```/ { print end; end = "" }
        end' | sed -e 's|s3://my-bucket|/var/backups|' -e 's/^holdfast apply/& --remote/' -E -e 's/^holdfast (apply|rollback)/typing y &/' \
        -e 's/^holdfast volumes restore/typing files &/' -e "s|^curl (.*)|curl -sS --cacert $PWD/cert.pem --connect-to ::192.0.2.11: \1 >>../pages|" >tutorial.sh
    # shellcheck disable=SC1091
    . ./tutorial.sh </dev/null
    equal "what the site has shown" "$(grep -oE 'My notes|Buy milk|Oops|404 Not' ../pages | uniq | paste -sd,)" \
        "My notes,Buy milk,Oops,My notes,Buy milk,404 Not,Buy milk"
    holdfast stop
)

second_machine() {
    power_on two
    await_boot two
    holdfast setup --join root@two --yes --package "$(package 1.0.0)"
    hosts+=(two)
    equal "the mode of the data directory" "$(on two stat -c %a /var/lib/holdfast/node)" 700
    refuses "is the first machine" holdfast setup --join root@one --yes
    deploy 2
    prints " two " holdfast ps --app hello
    eventually app_works
}

beside_docker() {
    # As after a boot at which Docker has started first. Only then does every version of Docker set this policy.
    on_all 'systemctl --quiet enable --now docker && iptables -P FORWARD DROP'
    refuses "firewall.sh add" on one holdfast doctor >/dev/null
    keeps_instances set_up_again "Docker's firewall"
    keeps_instances on_all systemctl restart docker
}

beside_ufw() {
    on one 'ufw allow 22/tcp && ufw allow 80/tcp && ufw --force enable' >/dev/null
    refuses . curl -fsSk -m 5 https://192.0.2.11:7070/health/live >/dev/null
    keeps_instances prints "through ufw" holdfast setup root@one --yes
    keeps_instances on one ufw reload
}

beside_firewalld() {
    on two 'systemctl --quiet enable --now firewalld && firewall-cmd --state'
    refuses . curl -sS -m 5 http://192.0.2.12/ >/dev/null
    keeps_instances prints "through firewalld" holdfast setup --join root@two --yes
    # This is the call of `firewall-cmd --reload`, which gives up after 25 seconds. An emulated machine may need longer.
    local service=org.fedoraproject.FirewallD1
    keeps_instances on two busctl --timeout=300 call $service /${service//.//} $service reload
}

beside_resolved() {
    keeps_instances on one 'echo DNS=192.0.2.1 >>/etc/systemd/resolved.conf && systemctl --quiet enable --now systemd-resolved &&
        ln -sf /run/systemd/resolve/stub-resolv.conf /etc/resolv.conf'
    # It announces the host on the interface of each instance, which must not count against that instance.
    on one nft list ruleset >"$lab/output"
    equal "what the firewall has recorded" "$(sed -n '/\<5355\>/p' "$lab/output")" ""
}

# Debian's nftables.service empties all rules when it starts, and its package restarts it.
system_packages() {
    keeps_instances on one 'systemctl start nftables && DEBIAN_FRONTEND=noninteractive apt-get install -qq --reinstall runc nftables conmon >/dev/null && ufw reload'
    prints "instances are isolated" on one 'holdfast doctor || true'
}

reboot_machine() {
    for host in "${hosts[@]}"; do reboot_host "$host"; done
    on_all 'systemctl is-system-running --wait' || true
    eventually prints "^(.*ready.*){${#hosts[@]}}" sh -c 'holdfast nodes | grep -ow ready | xargs'
    # Instances have moved while their host was away.
    holdfast restart --app hello
    eventually app_works
}

refused_upgrades() {
    prints "runs 1.0.0 already" holdfast upgrade
    refuses "cannot be found" holdfast upgrade --to 9.9.9
    publish 1.0.1
    local other=$project/target/machines/key first=${hosts[-1]}
    release 1.0.1 release-sign SIGNING_KEY="$other" RELEASE_KEYS="$other.pub"
    refuses "not signed by a key.*Nothing was changed" typing yes holdfast upgrade
    release 1.0.1 release-sign
    on "$first" 'mkdir /run/state && cp /var/lib/holdfast-installer/{host,oldest} /run/state &&
        mount -t tmpfs -o size=1m full /var/lib/holdfast-installer && cp /run/state/* /var/lib/holdfast-installer &&
        ! cat /dev/zero 2>/dev/null >/var/lib/holdfast-installer/filler'
    refuses "disk full.*Nothing was changed" typing yes holdfast upgrade
    on "$first" umount /var/lib/holdfast-installer
    echo more >>"$(package 1.0.1)"
    refuses "differs from the file that was signed" typing yes holdfast upgrade
    rm -r "$lab/releases/download/v1.0.1"
    runs 1.0.0
}

broken_upgrade() {
    change_release 1.0.2 'echo HOLDFAST_NODE_LEASE=never >>usr/lib/holdfast/version.env'
    keeps_instances refuses "keeps crashing. The host went back to 1.0.0" typing yes holdfast upgrade --to 1.0.2
    runs 1.0.0
    refuses "the last upgrade has stopped" holdfast doctor >/dev/null
    rm -r "$lab/releases/download/v1.0.2"
    # A newer release does not hide that warning.
    published 1.1.0
    on one systemctl restart holdfast
    eventually refuses "version 1.1.0 is available" holdfast doctor
    refuses "the last upgrade has stopped" holdfast doctor >/dev/null
    rm -r "$lab/releases/download/v1.1.0"
    runs 1.0.0
}

# The new version never becomes ready, and does not react when it is told to stop.
hanging_upgrade() {
    change_release 1.0.4 "sed -i 's|^ExecStart=.*|ExecStart=env --ignore-signal=TERM sleep 3600|' usr/lib/systemd/system/holdfast{,-node}.service"
    keeps_instances refuses "did not start. The host went back to 1.0.0, which is ready" typing yes holdfast upgrade 1.0.4
    runs 1.0.0
    rm -r "$lab/releases/download/v1.0.4"
}

# The power fails while the new package is unpacked, but not configured.
interrupted_upgrade() {
    local first=${hosts[-1]}
    change_release 1.0.3 "sed -i '2i touch /run/unpacked; sleep 600' DEBIAN/postinst"
    typing yes holdfast upgrade --to 1.0.3 --no-wait
    eventually on "$first" 'test -e /run/unpacked && sync'
    power_off "$first"
    power_on "$first"
    refuses "was interrupted. The host went back to 1.0.0" holdfast upgrade status --wait
    runs 1.0.0
    holdfast restart --app hello
    eventually app_works
    rm -r "$lab/releases/download/v1.0.3"
}

upgrade() {
    published 1.1.0
    on one systemctl restart holdfast
    eventually refuses "version 1.1.0 is available" holdfast doctor
    runs 1.0.0
    keeps_instances typing yes holdfast upgrade >"$lab/output"
    cat "$lab/output"
    equal "the order" "$(grep -oE '(one|two) runs 1.1.0' "$lab/output" | cut -d' ' -f1 | tac | xargs)" "${hosts[*]}"
    runs 1.1.0
    on one 'cd /var/lib/holdfast/upgrade-backups && holdfast cluster drill --from "$PWD"/*/ --key-file key'
}

go_back() {
    mv "$lab/releases/download" "$lab/hidden"
    keeps_instances typing yes holdfast upgrade rollback
    mv "$lab/hidden" "$lab/releases/download"
    runs 1.0.0
    keeps_instances typing yes holdfast upgrade
}

finalise() {
    typing yes holdfast upgrade finalise
    refuses "no way back to 1.0.0" typing yes holdfast upgrade --to 1.0.0
    local host=${hosts[-1]}
    eventually prints 1.1.0 on "$host" cat /var/lib/holdfast-installer/oldest
    refuses "no way back to 1.0.0" on "$host" 'dpkg --install /var/lib/holdfast-installer/packages/1.0.0/holdfast_*'
    # The host also refuses such an order from its server.
    on "$host" "printf '%s\n' another 1.0.0 $releases >/run/holdfast-installer/order && systemctl start holdfast-upgrade"
    eventually prints "no way back to 1.0.0" on "$host" cat /run/holdfast-installer/result
    runs 1.1.0
}

removal() {
    for host in "${hosts[@]}"; do
        on "$host" 'apt-get purge -qq -o Dpkg::Use-Pty=0 "holdfast*" && { [ ! -e /var/lib/holdfast/agent/pool/pool.img ] || rm -r /var/lib/holdfast*; }' | tail -n 3
        has_no_holdfast "$host"
        equal "what is left in the firewalls of $host" "$(on "$host" '{ nft list ruleset; ip route; ip -6 route; iptables-save; ip6tables-save; ufw show added
            cat /etc/firewalld/{direct,zones/*}.xml; ls /etc/systemd/system/*.wants; } 2>/dev/null' | grep -iE 'holdfast|hf[+*w]|7070|proto 104' || true)" ""
        refuses '^$' on "$host" 'grep -lsx httpd /proc/[0-9]*/comm' >/dev/null
    done
    ! on one grep -qsx ENABLED=yes /etc/ufw/ufw.conf || prints "allow 80/tcp" on one ufw show added
}

# After `removal`: install.sh on the server itself, with the lines for nginx that it prints.
behind_nginx() {
    [ ${#hosts[@]} = 1 ] || power_off two
    hosts=(one)
    published 1.0.0
    await_boot one
    on one 'systemctl --quiet enable --now nginx; cat >key.pub' <"$lab/key.pub"
    on one "curl -fsS $releases/download/v1.0.0/install.sh | sh -s -- --server --release 1.0.0 --release-key key.pub --yes --behind-proxy --wildcard-dns" 2>&1 | tee "$lab/output"
    { echo 'server { listen 80; server_name *.apps.test;' && sed -n '/location/,/^ *}/p' "$lab/output" && echo '}'; } |
        on one 'cat >/etc/nginx/conf.d/holdfast.conf && systemctl reload nginx'
    on one mkdir /var/backups/second
    holdfast setup root@one --yes --backups /var/backups/second >"$lab/output" 2>&1
    prints "APP.192-0-2-11.sslip.io" cat "$lab/output"
    prints "recovery key opens them" cat "$lab/output"
    prints 'https://hello.apps.test$' deploy 1
    eventually app_works
    local port
    port=$(sed -n 's/.*proxy_pass .*:\([0-9]*\);/\1/p' <(on one cat /etc/nginx/conf.d/holdfast.conf))
    [ "$port" -lt 1024 ] || fail "any user can listen on port $port"
    prints "Welcome to nginx" curl -fsS http://192.0.2.11/
}

# From this step on, `app_works` also writes to a PostgreSQL. Its probes keep an emulated machine busy, so it comes late.
database() {
    skopeo copy --quiet --dest-tls-verify=false "oci:$project/target/postgres:18" docker://192.0.2.1:5000/library/postgres:18
    printf '%s\n' 'app = "shop"' 'deploy.deadline = "15m"' 'databases.db = { engine = "postgres", version = 18 }' >"$lab/shop.toml"
    holdfast apply --yes --timeout 15m -f "$lab/shop.toml"
    sql 'create table orders (id serial)'
    : >"$lab/orders"
    keeps_orders
}

# Two releases replace the signing key, as docs/reference/releases.md describes it. After that the old key installs nothing.
replace_key() {
    ssh-keygen -q -t ed25519 -N '' -f "$lab/new"
    cat "$lab"/{key,new}.pub >"$lab/both.pub"
    release 1.2.0 release-programs release-sign RELEASE_KEYS="$lab/both.pub"
    keeps_instances typing yes holdfast upgrade
    release 1.3.0 release-programs release-sign RELEASE_KEYS="$lab/new.pub" SIGNING_KEY="$lab/new"
    typing yes holdfast upgrade
    publish 1.3.1
    refuses "not signed by a key" typing yes holdfast upgrade
    runs 1.3.0
}
