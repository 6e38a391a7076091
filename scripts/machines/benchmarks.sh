# shellcheck disable=SC2154 # test.sh sources this file, and sets its variables.
# shellcheck shell=bash
# Steps of test.sh that measure, and write their figures to target/bench. docs/design/benchmarks.md describes them.

REST_SECONDS=60
GAP_ROUNDS=${HOLDFAST_ROUNDS:-5}

# report NAME JQ_PROGRAM ARGUMENT… writes a result. The program finds its arguments in $ARGS.positional.
report() {
    mkdir -p "$project/target/bench"
    jq --null-input "$2" --jsonargs "${@:3}" | tee "$project/target/bench/$1.json"
}

answers() { prints hello curl -fsS -m 20 -H 'Host: hello.apps.test' http://192.0.2.11/; }

# Prints the MiB that `free` shows as used, and those that are not free. Caches are dropped first, so the second figure
# adds only what programs have mapped, which is mostly their code.
memory_in_use() {
    sleep $REST_SECONDS
    on one 'sync && echo 3 >/proc/sys/vm/drop_caches && echo 1 >/proc/sys/vm/compact_memory && free --kibi' |
        awk '/^Mem:/ { printf "{\"used\": %f, \"with_code\": %f}\n", ($2 - $7) / 1024, ($2 - $4) / 1024 }'
}

set_up_for_benchmark() {
    PACKAGES=holdfast published 1.0.0
    await_boot one
    holdfast setup root@one --yes --package "$(package 1.0.0)" "${from_release[@]}" >/dev/null
    deploy 1
}

# The same machine after three boots: bare, with the app under Docker and Caddy, and with the app under Holdfast.
memory_at_rest() {
    local bare peer ours
    await_boot one
    bare=$(memory_in_use)

    tar -C "$lab/busybox" -c . | on one 'systemctl --quiet enable --now containerd docker && docker import - hello &&
        docker run --detach --restart always --memory 32m --publish 127.0.0.1:8080:8080 --security-opt apparmor=unconfined \
            hello /bin/httpd -f -p 8080 -h /www' >/dev/null
    printf 'http://hello.apps.test {\n\treverse_proxy 127.0.0.1:8080\n}\n' | on one 'cat >/etc/caddy/Caddyfile && systemctl --quiet enable caddy'
    reboot_host one
    eventually answers
    peer=$(memory_in_use)
    on one 'docker rm --force $(docker ps --quiet) && systemctl --quiet disable --now caddy docker.socket docker containerd' >/dev/null

    set_up_for_benchmark
    reboot_host one
    eventually answers
    ours=$(memory_in_use)
    report machine_memory '$ARGS.positional as [$bare, $peer, $ours] | $bare | with_entries(.key as $key | .value |= {
        bare_mib: ., holdfast_mib: ($ours[$key] - .), docker_and_caddy_mib: ($peer[$key] - .),
        ratio: (($ours[$key] - .) / ($peer[$key] - .)), target: 0.6 })' "$bare" "$peer" "$ours"
}

# longest_gap COMMAND… prints the longest time in milliseconds in which port 80 took no connection while the command ran.
longest_gap() { { "$@" && eventually answers; } | python3 "$project/scripts/machines/gap.py" 192.0.2.11 80; }

# `holdfast upgrade` and `apt install` take turns, and each installs a newer version.
upgrade_gap() {
    local round ours=() peer=()
    set_up_for_benchmark
    for round in $(seq "$GAP_ROUNDS"); do
        PACKAGES=holdfast publish "1.$round.0"
        ours+=("$(longest_gap typing yes holdfast upgrade)")
        PACKAGES=holdfast publish "1.$round.1"
        on one 'cat >/tmp/new.deb' <"$(package "1.$round.1")"
        peer+=("$(longest_gap on one 'DEBIAN_FRONTEND=noninteractive apt-get install -qq --no-install-recommends /tmp/new.deb')")
        runs "1.$round.1"
    done
    local IFS=,
    report upgrade_gap 'def median: sort[length / 2 | floor]; $ARGS.positional as [$ours, $peer] |
        { upgrade_ms: $ours, apt_install_ms: $peer, ratio: (($ours | median) / ($peer | median)), target: 1.0 }' "[${ours[*]}]" "[${peer[*]}]"
}
