#!/usr/bin/env bash
# Tests the example that publishes a prefix with TUF: its types, its lists with two unchanged TUF clients, and its guide.
#
# Usage: tests/external/tuf/run.sh [OPTION...]    options of pytest; after `cargo build` and tests/external/python/install.sh
#
# Needs Node.js 20.17 or later, and what tests/external/tutorial.py needs. Installs both clients into the target directory.
set -euo pipefail
cd "$(dirname "$0")/../../.."
export QUORATE=${QUORATE:-$PWD/target/debug/quorate} PATH=$PWD/target/python/bin:$PATH NODE_PATH=$PWD/target/tuf-js/node_modules
export PYTHONDONTWRITEBYTECODE=1 MYPY_CACHE_DIR=$PWD/target/python/mypy no_proxy=127.0.0.1${no_proxy:+,$no_proxy}

target/python/bin/pip install --quiet --disable-pip-version-check --requirement tests/external/tuf/requirements.txt
mkdir -p target/tuf-js
cp tests/external/tuf/package.json target/tuf-js
npm install --prefix target/tuf-js --silent --no-audit --no-fund --ignore-scripts

# The TUF packages do not declare what they export.
mypy --strict --implicit-reexport src/python/examples
PYTHONPATH=src/python/examples pytest --quiet -p no:cacheprovider tests/external/tuf "$@"
tests/external/tutorial.py src/python/examples/README.md
