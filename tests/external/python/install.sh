#!/usr/bin/env bash
# Builds an unoptimised wheel of the Python client, and installs it into target/python, with pytest and mypy.
set -euo pipefail
cd "$(dirname "$0")/../../.."
environment=$PWD/target/python
[[ -x $environment/bin/pip ]] || python3 -m venv "$environment"
install=("$environment/bin/pip" install --quiet --disable-pip-version-check)
"${install[@]}" 'maturin>=1.9.4,<2' 'mypy>=1.10' 'pytest>=8'
rm -rf "$environment/wheels"
"$environment/bin/maturin" build --quiet --manifest-path src/python/Cargo.toml --compatibility linux --out "$environment/wheels" "$@"
"${install[@]}" --force-reinstall --no-index "$environment"/wheels/*.whl
