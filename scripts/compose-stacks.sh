# shellcheck shell=bash
# Writes the stacks of compare-compose.sh into the current directory, each into a folder.
#
# Their image is busybox with `saw TEXT`, which reports an observation, `count FILE`, which prints how often it was called,
# and `idle`. It has the files /etc/site.d/default.conf, /srv/site/welcome.html and /seeded/seed.
# Equal observations count once, so a program that may start again numbers its starts.
# A stack's next.yaml replaces its compose.yaml after the first run. Its file `known` lists where podman-compose differs from
# the Compose specification, as `what Podman's program saw => what the specification asks for`, each after its reason.

# Writes standard input to a file.
file() {
    mkdir -p "$(dirname "$1")"
    cat >"$1"
}

# Writes a Compose file whose services can begin with `<<: *small`.
compose() {
    {
        echo 'x-small: &small'
        echo '  image: IMAGE'
        echo '  mem_limit: 32m'
        echo 'x-holdfast: { deploy: { stable: 1s } }'
        cat
    } | file "$1"
}

# Read-only folders arrive with their files, hide those of the image, and cannot be written.
echo shop | file read-only/conf/shop.conf
echo deep | file read-only/conf/below/.hidden
printf '#!/bin/sh\necho executed\n' | file read-only/conf/tool
chmod +x read-only/conf/tool
echo single | file read-only/single.txt
seq 400000 | file read-only/large/numbers
printf '\0\1\377' | file read-only/large/binary
compose read-only/compose.yaml <<'YAML'
services:
  app:
    <<: *small
    volumes: ["./conf:/etc/site.d:ro", "./large:/srv/site:ro", "./single.txt:/seeded/single.txt:ro"]
    command:
      - sh
      - -c
      - |
        for file in $$(find /etc/site.d /srv/site /seeded -type f); do saw "$$file: $$(md5sum <$$file)"; done
        saw "tool: $$(/etc/site.d/tool)"
        for file in /etc/site.d/new /etc/site.d/shop.conf /srv/site/new /seeded/single.txt; do
          (echo >$$file) 2>/dev/null && saw "$$file is writable" || saw "$$file is read-only"
        done
        exec idle
YAML

# Writable folders arrive with their files, hide those of the image, and keep what the app writes.
echo shop | file writable/site/index.html
mkdir writable/empty
compose writable/compose.yaml <<'YAML'
services:
  app:
    <<: *small
    environment: { RUN: first }
    volumes: ["./site:/srv/site", "./empty:/etc/site.d", "./missing:/seeded"]
    command:
      - sh
      - -c
      - |
        for folder in /srv/site /etc/site.d /seeded; do
          saw "$$RUN run, $$folder has: $$(ls -A $$folder | xargs)"
          echo upload >$$folder/upload
        done
        saw "$$RUN run, index.html: $$(cat /srv/site/index.html)"
        echo changed >/srv/site/index.html
        exec idle
YAML
sed 's/RUN: first/RUN: second/' writable/compose.yaml >writable/next.yaml

# `environment` counts before `env_file`, a later file before an earlier one, and both before the image.
printf 'ONLY_IN_DOT_ENV=dot\nPASSED=dot\n' | file env-files/.env
printf '# A comment.\nFIRST=first\nBOTH=first\nOWN=first\nREPLACED=first\nQUOTED="two words"\nEMPTY=\n' | file env-files/first.env
printf 'BOTH=second\nCOMMENTED=value # a comment\nDB_PASSWORD=not-a-real-one-1\n' | file env-files/second.env
compose env-files/compose.yaml <<'YAML'
services:
  app:
    <<: *small
    env_file: [first.env, second.env, { path: absent.env, required: false }]
    environment: [OWN=own, PASSED, "SPACED=a b=c"]
    command:
      - sh
      - -c
      - |
        for name in ONLY_IN_DOT_ENV PASSED FIRST BOTH OWN REPLACED OF_IMAGE QUOTED EMPTY COMMENTED DB_PASSWORD SPACED; do
          saw "$$(env | grep ^$$name= || echo $$name is not set)"
        done
        exec idle
YAML

# Interpolation, and Compose's own settings in `.env`.
file interpolation/.env <<'ENV'
SET=value
EMPTY=
JOINED=${SET}-joined
LITERAL='${SET}'
COMPOSE_PROFILES=chosen
ENV
file interpolation/known <<'KNOWN'
# podman-compose expands variables within single quotes in .env (findings/podman-compose-expands-single-quotes.sh).
V_LITERAL=value => V_LITERAL=${SET}
KNOWN
compose interpolation/compose.yaml <<'YAML'
services:
  app:
    <<: *small
    environment:
      V_PLAIN: $SET and ${SET}
      V_DEFAULT: ${UNSET:-default} ${EMPTY:-default} [${EMPTY-default}]
      V_OTHER: ${SET:+other} [${EMPTY:+other}] ${EMPTY+other}
      V_NESTED: ${UNSET:-${SET}}
      V_ESCAPED: $${SET}
      V_JOINED: ${JOINED}
      V_LITERAL: ${LITERAL}
      V_PROJECT: ${COMPOSE_PROJECT_NAME}
      V_NUMBER: 8080
    command: [sh, -c, 'env | grep ^V_ | while read -r line; do saw "$$line"; done; exec idle']
  chosen:
    <<: *small
    profiles: [chosen]
    command: [sh, -c, "saw the profile of .env runs; exec idle"]
  other:
    <<: *small
    profiles: [other]
    command: [sh, -c, "saw another profile runs; exec idle"]
YAML

# The names under which a service is reached, and its host name.
file names/known <<'KNOWN'
# Podman 4.3 does not resolve the `hostname` of a service. The specification is silent, and Docker does.
the-host: unreachable => the-host: image
KNOWN
compose names/compose.yaml <<'YAML'
services:
  my_db:
    <<: *small
    container_name: the-container
    hostname: the-host
    networks: { default: { aliases: [an-alias, db.example.test] } }
    command: [sh, -c, 'saw "host name: $$(hostname)"; exec httpd -f -p 8080 -h /seeded']
    expose: [8080]
  client:
    <<: *small
    depends_on: [my_db]
    links: ["my_db:a-link"]
    command:
      - sh
      - -c
      - |
        sleep 3
        for name in my_db the-container the-host an-alias db.example.test a-link; do
          saw "$$name: $$(timeout 3 wget -qO- http://$$name:8080/seed 2>/dev/null || echo unreachable)"
        done
        exec idle
YAML

# Members that become healthy only after they have met.
compose members/compose.yaml <<'YAML'
x-member: &member
  <<: *small
  expose: [8080]
  healthcheck: { test: [CMD, test, -e, /tmp/met], interval: 1s, retries: 60 }
  command:
    - sh
    - -c
    - |
      httpd -p 8080 -h /seeded
      until timeout 2 wget -qO /dev/null http://$$PEER:8080/seed; do sleep 1; done
      saw "met $$PEER"
      sleep 4
      touch /tmp/met
      exec idle
services:
  one: { <<: *member, environment: { PEER: two } }
  two: { <<: *member, environment: { PEER: one } }
YAML

# Each program ends twice with its exit code, and stays at its third start. `restart` decides how far it gets.
compose restarts/compose.yaml <<'YAML'
x-ending: &ending
  <<: *small
  command:
    - sh
    - -c
    - |
      start=$$(count /state/starts)
      saw "$$CASE: start $$start"
      [ $$start -lt 3 ] || exec idle
      sleep 8
      exit $$CODE
services:
  a: { <<: *ending, restart: "no", environment: { CASE: no with 0, CODE: 0 }, volumes: ["a:/state"] }
  b: { <<: *ending, restart: "no", environment: { CASE: no with 1, CODE: 1 }, volumes: ["b:/state"] }
  c: { <<: *ending, restart: on-failure, environment: { CASE: on-failure with 0, CODE: 0 }, volumes: ["c:/state"] }
  d: { <<: *ending, restart: on-failure, environment: { CASE: on-failure with 1, CODE: 1 }, volumes: ["d:/state"] }
  e: { <<: *ending, restart: "on-failure:1", environment: { CASE: once with 1, CODE: 1 }, volumes: ["e:/state"] }
  f: { <<: *ending, restart: always, environment: { CASE: always with 0, CODE: 0 }, volumes: ["f:/state"] }
volumes: { a: {}, b: {}, c: {}, d: {}, e: {}, f: {} }
YAML

# A service waits where `depends_on` says so, and nowhere else.
file order/known <<'KNOWN'
# With Podman 4.3, podman-compose does not wait for `service_healthy`, and warns of that.
api before db => api after db
KNOWN
compose order/compose.yaml <<'YAML'
services:
  migrate:
    <<: *small
    volumes: ["marks:/marks"]
    command: [sh, -c, "sleep 6; touch /marks/migrated"]
  web:
    <<: *small
    volumes: ["marks:/marks"]
    depends_on: { migrate: { condition: service_completed_successfully } }
    command: [sh, -c, '[ -e /marks/migrated ] && saw web after migrate || saw web before migrate; exec idle']
  db:
    <<: *small
    volumes: ["marks:/marks"]
    healthcheck: { test: [CMD, test, -e, /marks/healthy], interval: 1s, retries: 60 }
    command: [sh, -c, "sleep 20; touch /marks/healthy; exec idle"]
  api:
    <<: *small
    volumes: ["marks:/marks"]
    depends_on: { db: { condition: service_healthy } }
    command: [sh, -c, '[ -e /marks/healthy ] && saw api after db || saw api before db; exec idle']
  init:
    <<: *small
    command: [sh, -c, "saw a service named init runs beside the others; exec idle"]
volumes: { marks: {} }
YAML

# A volume starts with the files of the image. Its `name` is its identity: two keys share it, and it outlives its key.
compose volumes/compose.yaml <<'YAML'
services:
  writer:
    <<: *small
    volumes: ["first:/seeded"]
    command: [sh, -c, 'saw "the writer finds: $$(cat /seeded/seed)"; echo kept >/seeded/written; exec idle']
  reader:
    <<: *small
    depends_on: [writer]
    volumes: ["second:/shared:ro"]
    command:
      - sh
      - -c
      - |
        sleep 3
        saw "the reader finds: $$(cat /shared/written)"
        touch /shared/new 2>/dev/null && saw the reader can write || saw the reader cannot write
        exec idle
volumes:
  first: { name: files }
  second: { name: files }
YAML
compose volumes/next.yaml <<'YAML'
services:
  writer:
    <<: *small
    volumes: ["renamed:/seeded"]
    command: [sh, -c, 'saw "under another key: $$(cat /seeded/written)"; exec idle']
volumes:
  renamed: { name: files }
YAML
