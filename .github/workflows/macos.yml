# Runs the README on a Mac. Once this has passed, say so in the README and in docs/guides/install.md.
name: macOS

on:
  schedule:
    - cron: "47 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  readme:
    runs-on: macos-15
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Use the system's own bash and tools
        run: echo /bin >>"$GITHUB_PATH"
      - run: brew install etcd
      - run: cargo xtask test macos
