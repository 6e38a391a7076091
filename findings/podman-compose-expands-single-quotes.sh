#!/usr/bin/env bash
# podman-compose 1.6.0 (with python-dotenv 1.2.5): single quotes in `.env` do not keep `${…}` from being expanded.
#
# `PASSWORD='ab${cd}ef'` becomes `abef`, without a warning. The Compose specification says that a value in single quotes is
# used literally, and so does Holdfast. `$cd` without braces is kept, so most passwords with a dollar sign work.
#
# Way round: set the variable in the shell instead.
#
# Needs python3-venv and podman, and starts no container. Fails when the behaviour has changed.
set -euo pipefail
place=$(mktemp -d)
trap 'rm -rf "$place"' EXIT
python3 -m venv "$place/python"
"$place/python/bin/pip" install --quiet podman-compose==1.6.0 python-dotenv==1.2.5 PyYAML==6.0.5

cd "$place"
cat >.env <<'ENV'
BRACES='ab${cd}ef'
BARE='ab$cd'
ENV
cat >compose.yaml <<'YAML'
services:
  app:
    image: app
    environment:
      BRACES: ${BRACES}
      BARE: ${BARE}
      OF_SHELL: ${OF_SHELL}
YAML
seen=$(OF_SHELL='ab${cd}ef' python/bin/podman-compose -p look config)
for wanted in 'BRACES: abef' 'BARE: ab$cd' 'OF_SHELL: ab${cd}ef'; do
    grep -F "$wanted" <<<"$seen" || { echo "podman-compose behaves otherwise now" >&2; exit 1; }
done
