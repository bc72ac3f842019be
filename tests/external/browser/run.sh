#!/usr/bin/env bash
# Tests the console's page in Chromium, against a real `quorate demo`, and the file of `quorate-sim --html`.
#
# Usage: tests/external/browser/run.sh [--screenshots DIR]    also saves each view: light, dark and narrow
#        tests/external/browser/run.sh --install              only installs Chromium, Node.js and Playwright
#
# By environment: QUORATE (the binary, with quorate-sim beside it; built if not given), CHROMIUM (another Chromium or Chrome).
#
# docs/images/console.png is the screenshot cluster-liar-top.png, and console-protocol.png is protocol-selected.png.
#
# Installs Chromium and Node.js from the distribution where they are missing, which takes root, and Playwright
# into the target directory. Stops only what it started.
set -euo pipefail

case "$#:${1:-}" in
0: | 1:--install) ;;
2:--screenshots) mkdir -p "$2" && SCREENSHOTS=$(realpath "$2") && export SCREENSHOTS ;;
*) echo "usage: $0 [--install | --screenshots DIR]" >&2; exit 2 ;;
esac
cd "$(dirname "$0")/../../.."
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
modules=$target/browser-test

install() {
    local missing=()
    command -v "${CHROMIUM:-chromium}" >/dev/null || missing+=(chromium fonts-inter)
    command -v npm >/dev/null || missing+=(nodejs npm)
    if ((${#missing[@]} > 0)); then
        apt-get update -qq &&
            DEBIAN_FRONTEND=noninteractive apt-get -o DPkg::Lock::Timeout=300 install -y -qq --no-install-recommends \
                "${missing[@]}" >/dev/null || return
    fi
    ! cmp -s tests/external/browser/package.json "$modules/installed" || return 0
    mkdir -p "$modules" && cp tests/external/browser/package.json "$modules" &&
        npm install --prefix "$modules" --silent --no-audit --no-fund --ignore-scripts >/dev/null &&
        cp tests/external/browser/package.json "$modules/installed"
}
install || { echo "cannot install Chromium, Node.js or Playwright" >&2; exit 1; }
[[ ${1:-} != --install ]] || exit 0
if [[ -z ${QUORATE:-} ]]; then
    cargo build --quiet --package quorate --package quorate-sim
    QUORATE=$target/debug/quorate
fi

CHROMIUM=$(command -v "${CHROMIUM:-chromium}")
export QUORATE CHROMIUM NODE_PATH=$modules/node_modules
node --test --test-reporter=spec tests/external/browser/*.test.mjs
