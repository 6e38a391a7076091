#!/usr/bin/env bash
# Puts two projects and their base images into the folder $1, once. The images have the packages that the projects
# install, because the benchmark has no network.
set -euo pipefail
frameworks=$(realpath "$(dirname "$0")/../../../../scripts/frameworks.sh")
mkdir -p "$1"
cd "$1"
[ ! -e ready ] || exit 0
[ -d bases/nginx ] || "$frameworks" bases bases
[ -d django ] || "$frameworks" projects . express django

# Adds the folder /packages to an image, and sets variables.
extend() {
    local image
    image=bases/$1:$(umoci list --layout "bases/$1")
    chmod -R a+rwX packages
    umoci insert --image "$image" packages /packages
    umoci config --image "$image" --config.env "$2" --config.env "$3"
    rm -r packages
}

npm install --prefix express --package-lock-only --no-audit \
    axios@1 bull@4 exceljs@4 joi@17 jsonwebtoken@9 knex@3 passport@0.7 pg@8 socket.io@4 winston@3
npm ci --prefix express --cache packages --no-audit --ignore-scripts
rm -r express/node_modules
extend node npm_config_cache=/packages npm_config_offline=true
python=$(umoci list --layout bases/python)
python3 -m pip download --quiet --dest packages --python-version "${python%%-*}" --only-binary :all: django gunicorn whitenoise
extend python PIP_FIND_LINKS=/packages PIP_NO_INDEX=1
touch ready
