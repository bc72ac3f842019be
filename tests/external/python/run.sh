#!/usr/bin/env bash
# Tests the wheel that install.sh has installed, and checks its types and those of the examples in its guide.
#
# Usage: tests/external/python/run.sh [OPTION...]    options of pytest; after `cargo build`
set -euo pipefail
cd "$(dirname "$0")/../../.."
export QUORATE=${QUORATE:-$PWD/target/debug/quorate} PATH=$PWD/target/python/bin:$PATH
export PYTHONDONTWRITEBYTECODE=1 MYPY_CACHE_DIR=$PWD/target/python/mypy

examples=$(mktemp -d)
trap 'rm -r "$examples"' EXIT
awk -v to="$examples" '/^```/ { file = "" } file { print >file } /^```python/ { file = to "/line_" NR ".py" }' docs/guides/python.md
mypy --strict --package quorate_client
mypy --strict "$examples" tests/external/python/test_tutorial.py src/python/examples/approver.py
pytest --quiet -p no:cacheprovider -p pytester tests/external/python "$@"
