#!/usr/bin/env bash
# Tries generated Dockerfiles on projects that are fresh from their frameworks' generators. It is a long run, not for CI.
#
#   scripts/frameworks.sh projects DIR [NAME...]   makes each project that DIR does not have yet
#   scripts/frameworks.sh bases DIR                makes stand-ins for the base images, for use without Docker Hub
#   scripts/frameworks.sh deploy DIR [NAME...]     deploys each as a new app, requests its page, kills it, and deploys a change
#
# `projects` needs micromamba. `bases` also needs root, npm, Buildah and mmdebstrap. `deploy` needs jq and uses the current context,
# and HOLDFAST and CURL name its programs.
set -euo pipefail

NODE=24 PYTHON=3.14 GO=1.26 RUST=1.96 HUGO=0.135 NGINX=1.30
PROJECTS=(static vite vite-pnpm next sveltekit astro astro-node express express-yarn express-berry django fastapi flask go rust hugo)
PROJECTS+=(next-export nest angular angular-ssr nuxt eleventy docusaurus bun workspace)
PROJECTS+=(react-router create-react-app vitepress poetry pipenv streamlit gradio)

# Each of these functions fills the current directory. Where a framework has no generator, they follow its tutorial.
lock() { npm install --package-lock-only; }
project_static() { mkdir about && echo '<h1>Home</h1>' > index.html && echo '<h1>About</h1>' > about/index.html; }
project_vite() { npx create-vite@latest . --template react-ts --no-interactive && lock; }
project_vite-pnpm() { npx create-vite@latest . --template vue --no-interactive && npx pnpm@latest install --lockfile-only; }
project_sveltekit() { npx sv@latest create . --template minimal --types ts --no-add-ons --no-install && lock; }
express() { npx express-generator@latest --view ejs .; }
project_express() { express && lock; }
project_express-yarn() { express && npx yarn@1 install; }

project_express-berry() {
    express
    npm pkg set "packageManager=yarn@$(npm view @yarnpkg/cli-dist version)"
    npx --package @yarnpkg/cli-dist@latest yarn install
}

project_next() {
    npx create-next-app@latest site --yes --use-npm --skip-install --disable-git
    cp -a site/. . && rm -r site
    if ! curl -sm 5 -o /dev/null https://fonts.googleapis.com; then
        sed -i '/next\/font\/google/d; /^const geist/,/^});/d; s/${geist[A-Za-z]*.variable}//g' app/layout.tsx
    fi
    lock
}

project_astro() {
    # The generator downloads its templates from GitHub. Without GitHub, this follows Astro's manual setup.
    if curl -sm 5 -o /dev/null https://github.com; then
        npx create-astro@latest . --template minimal --no-install --no-git --yes
    else
        echo '{ "name": "site", "type": "module", "scripts": { "dev": "astro dev", "build": "astro build" } }' > package.json
        mkdir -p src/pages && echo '<h1>Astro</h1>' > src/pages/index.astro
    fi
    npm install --package-lock-only astro
}

project_astro-node() {
    project_astro
    npm ci
    npx astro add node --yes
    printf '%s\n' --- 'export const prerender = false;' --- '<h1>{Date.now()}</h1>' > src/pages/index.astro
}

project_next-export() { project_next && echo 'export default { output: process.env.SERVER ? undefined : "export" };' > next.config.ts; }

# Some generators only fill a new directory.
from_subfolder() { cp -a site/. . && rm -r site && lock; }
angular() { npx @angular/cli@latest new site --defaults --skip-install --skip-git "$@" && from_subfolder; }
project_angular() { angular --ssr=false; }
project_angular-ssr() { angular --ssr; }
project_nest() { npx @nestjs/cli@latest new site --package-manager npm --skip-install --skip-git && from_subfolder; }
project_docusaurus() { npx create-docusaurus@latest site classic --javascript --skip-install && from_subfolder; }

project_react-router() {
    # The generator downloads its template from GitHub, so this follows the guide for adopting the framework.
    echo '{ "type": "module", "scripts": { "build": "react-router build", "start": "react-router-serve build/server/index.js" } }' > package.json
    echo 'import { reactRouter } from "@react-router/dev/vite"; export default { plugins: [reactRouter()] };' > vite.config.js
    mkdir app && echo 'export default [];' > app/routes.js
    echo 'export default function Root() { return <html><body><h1>React Router</h1></body></html>; }' > app/root.jsx
    npm install --package-lock-only react react-dom react-router @react-router/node @react-router/serve isbot
    npm install --package-lock-only --save-dev @react-router/dev vite
}

project_create-react-app() { npx create-react-app@latest site && rm -rf site/node_modules site/.git && from_subfolder; }

project_vitepress() {
    echo '{ "type": "module", "scripts": { "docs:dev": "vitepress dev docs", "docs:build": "vitepress build docs" } }' > package.json
    mkdir docs && echo '# VitePress' > docs/index.md
    npm install --package-lock-only --save-dev vitepress
}

project_nuxt() {
    echo '{ "type": "module", "scripts": { "build": "nuxt build", "postinstall": "nuxt prepare" } }' > package.json
    mkdir app && echo '<template><h1>Nuxt</h1></template>' > app/app.vue
    npm install --package-lock-only --ignore-scripts nuxt
}

project_eleventy() {
    echo '{ "scripts": { "build": "eleventy", "start": "eleventy --serve" } }' > package.json
    echo '# Eleventy' > index.md
    npm install --package-lock-only @11ty/eleventy
}

project_bun() {
    echo '{ "scripts": { "dev": "bun run --hot index.ts" } }' > package.json
    echo 'import { Hono } from "hono"; export default new Hono().get("/", (c) => c.text("Hello"));' > index.ts
    npx bun@1 add --lockfile-only hono
}

project_workspace() {
    mkdir -p apps/web packages/greeting
    echo '{ "workspaces": ["apps/*", "packages/*"], "scripts": { "start": "npm start -w web" } }' > package.json
    echo '{ "name": "greeting", "version": "1.0.0" }' > packages/greeting/package.json
    echo 'module.exports = "Hello";' > packages/greeting/index.js
    echo '{ "name": "web", "scripts": { "start": "node app.js" }, "dependencies": { "greeting": "*" } }' > apps/web/package.json
    echo 'require("http").createServer((_, response) => response.end(require("greeting"))).listen(process.env.PORT);' > apps/web/app.js
    lock
}

project_django() { uvx --from django django-admin startproject mysite .; }

project_fastapi() {
    uv init --name shop --vcs none
    uv add --no-sync fastapi
    printf '%s\n' 'from fastapi import FastAPI' 'app = FastAPI()' '@app.get("/")' 'def home(): return "Hello"' > src/shop/main.py
}

project_flask() {
    echo flask > requirements.txt
    printf '%s\n' 'from flask import Flask' 'app = Flask(__name__)' '@app.get("/")' 'def home(): return "Hello"' > app.py
}

project_poetry() { project_flask && rm requirements.txt && uvx poetry init -n --python ">=$PYTHON,<4" && uvx poetry add --lock flask; }
project_pipenv() { project_flask && uvx pipenv lock && rm requirements.txt; }
project_streamlit() { echo streamlit > requirements.txt && printf '%s\n' 'import streamlit as st' 'st.title("Hello")' > streamlit_app.py; }

project_gradio() {
    echo gradio > requirements.txt
    printf '%s\n' 'import gradio as gr' 'gr.Interface(str.upper, "text", "text").launch()' > app.py
}

project_go() {
    go mod init example.com/shop
    mkdir -p cmd/shop
    printf '%s\n' 'package main' 'import ("net/http"; "os")' 'func main() {' \
        'http.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) { w.Write([]byte("Hello")) })' \
        'panic(http.ListenAndServe(":"+os.Getenv("PORT"), nil)) }' > cmd/shop/main.go
}

project_rust() {
    cargo init --name shop --vcs none
    cargo add rocket
    printf '%s\n' '#[rocket::get("/")]' 'fn home() -> String { "Hello".into() }' '#[rocket::launch]' \
        'fn rocket() -> _ { rocket::build().mount("/", rocket::routes![home]) }' > src/main.rs
    cargo generate-lockfile
}

project_hugo() {
    # From 0.146 on, Hugo writes a theme that Debian's package cannot build, and that needs a release from GitHub.
    micromamba create -qy -p "$work/hugo-tools" -c conda-forge "hugo=$HUGO"
    "$work/hugo-tools/bin/hugo" new site .
    "$work/hugo-tools/bin/hugo" new theme plain
    echo "theme = 'plain'" >> hugo.toml
}

projects() {
    micromamba create -qy -p "$work/tools" -c conda-forge "nodejs=$NODE" "python=$PYTHON" "go-nocgo=$GO" "rust=$RUST" pip
    export PATH=$work/tools/bin:$PATH npm_config_yes=true npm_config_audit=false
    YARN_NPM_REGISTRY_SERVER=$(npm config get registry)
    export YARN_NPM_REGISTRY_SERVER
    pip install -q uv
    for name in "$@"; do
        [[ ! -d $dir/$name ]] || continue
        mkdir "$work/$name"
        (cd "$work/$name" && "project_$name" < /dev/null)
        mv "$work/$name" "$dir"
    done
}

builder() { buildah --root "$work/storage" --runroot "$work/run" "$@"; }

# Each of these functions adds to $root what the official image has beyond Debian.
conda() { micromamba create -qy --always-copy -p "$work/$1" --relocate-prefix /usr/local -c conda-forge "${@:2}" && cp -a --remove-destination "$work/$1/." "$root/usr/local"; }
base_debian() { :; }
base_python() { conda python "python=$PYTHON" pip; }
base_golang() { conda go "go-nocgo=$GO"; }

base_rust() {
    # Debian's C compiler links the programs, as in the official image. conda-forge's Rust calls it by another name.
    conda rust --no-deps "rust=$RUST" "rust-std-$(uname -m)-unknown-linux-gnu=$RUST"
    chroot "$root" sh -c 'apt-get update -qq && apt-get install -qqy --no-install-recommends gcc libc6-dev'
    ln -s /usr/bin/gcc "$root/usr/local/bin/$(uname -m)-conda-linux-gnu-cc"
    builder config --env CARGO_HOME=/usr/local/cargo "$container"
}

base_node() {
    conda node "nodejs=$NODE"
    chroot "$root" useradd --uid 1000 --create-home node
    # The official image has a Yarn that npm did not install, and does not replace without `--force`.
    ln -s /opt/yarn/bin/yarn "$root/usr/local/bin/yarn"
}

base_nginx() {
    chroot "$root" sh -c 'apt-get update -qq && apt-get install -qqy --no-install-recommends nginx && useradd --uid 101 nginx'
}

# The layout of `node:24-trixie-slim` is DIR/node, and its tag is `24-trixie-slim`.
bases() {
    local bundle=/etc/ssl/certs/ca-certificates.crt container root registry
    registry=$(npm config get registry)
    container=$(builder from scratch)
    mmdebstrap --quiet --variant=minbase --include=ca-certificates trixie "$work/debian.tar"
    builder add -q "$container" "$work/debian.tar" /
    # Builds trust what this machine trusts, and use its npm registry.
    builder copy -q "$container" "${SSL_CERT_FILE:-$bundle}" "$bundle"
    builder config --env={SSL_CERT_FILE,NODE_EXTRA_CA_CERTS,PIP_CERT,REQUESTS_CA_BUNDLE}="$bundle" \
        --env={npm_config_registry,YARN_NPM_REGISTRY_SERVER}="$registry" \
        --env PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin "$container"
    builder commit -q --rm "$container" common
    for image in debian:trixie-slim "node:$NODE-trixie-slim" "python:$PYTHON-slim-trixie" "golang:$GO-trixie" \
        "rust:$RUST-slim-trixie" "nginx:$NGINX-alpine-slim"; do
        container=$(builder from common)
        root=$(builder mount "$container")
        rm -f "$root/usr/local/man"
        "base_${image%:*}"
        builder commit -q --rm "$container" "oci:$dir/$image"
    done
}

# What the package managers print when they install dependencies. The one package that uv installs again is the app itself.
INSTALLING='added [0-9]+ package|Packages: \+|Fetching packages|Fetch step|packages? installed'
INSTALLING+='|Successfully installed|Installed [0-9]+ packages|- Installing |Downloaded [a-z]'

holdfast() { command "${HOLDFAST:-holdfast}" "$@"; }
apply() { holdfast apply --remote --yes --verbose &> "$work/log"; }
volumes() { holdfast volumes list --json | jq -r '.[].name'; }
serves() { "${CURL:-curl}" -fsSL -m 30 -o /dev/null "$1"; }
installs() { grep -Eq "$INSTALLING" "$work/log"; }

# Sends SIGKILL to all processes of the app, and waits until it is ready again.
crash() {
    holdfast exec -- sh -c 'kill -9 -1' < /dev/null &> /dev/null || :
    for _ in {1..120}; do
        holdfast ps --json | jq -e 'any(.restarts > 0 and .state == "ready")' > /dev/null && return
        sleep 1
    done
    echo "it did not come back after SIGKILL" >&2
    return 1
}

# Deploys the project in the current directory twice, with a crash in between, and prints its address.
try() {
    local url declared page=
    # Without DEBUG, a new Django project has no home page.
    [[ $1 != django ]] || page=admin/login/

    apply || return
    url=$(grep -Eo 'https?://[^ /]+' "$work/log" | tail -1)
    declared=$(volumes)
    serves "$url/$page" && crash && serves "$url/$page" || return

    # The first build shows that an installation is recognised. These projects have no dependencies to download.
    [[ $1 =~ ^(static|go|hugo)$ ]] || installs || { echo "the first build installed nothing" >&2; return 1; }
    echo "$RANDOM" > changed.txt
    apply && serves "$url/$page" || return
    ! installs || { echo "a changed file installed the dependencies again" >&2; return 1; }

    # No project stores anything of its visitors, so whatever else it writes is a cache.
    [[ $(volumes) = "$declared" ]] || { echo "it has got a volume: $(volumes)" >&2; return 1; }
    echo "$url"
}

deploy() {
    local status=0 url
    for name in "$@"; do
        if url=$(cd "$dir/$name" && try "$name"); then
            echo "ok      $name $url"
        else
            echo "FAILED  $name"
            tail -30 "$work/log"
            status=1
        fi
    done
    return $status
}

[[ $# -ge 2 && $1 =~ ^(projects|bases|deploy)$ ]] || { sed -n '4,6s/^# *//p' "$0" >&2; exit 2; }
mkdir -p "$2"
dir=$(realpath "$2")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
[[ $# -gt 2 ]] || set -- "$@" "${PROJECTS[@]}"
"$1" "${@:3}"
