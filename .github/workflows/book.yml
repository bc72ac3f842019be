name: Book

on:
  push:
    branches: [main]
  workflow_dispatch:

permissions:
  contents: read

# An older book must not replace a newer one.
concurrency:
  group: book

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/micromamba
      - run: micromamba create --quiet --yes --prefix "$RUNNER_TEMP/book" --channel conda-forge mdbook=0.5
      # Links to the source show the commit that the book describes.
      - run: PATH="$RUNNER_TEMP/book/bin:$PATH" cargo xtask book --source-url "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_SHA"
      - uses: actions/upload-pages-artifact@v3
        with:
          path: target/book

  # The only job that may write runs no code from the repository.
  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      pages: write
      id-token: write
    environment:
      name: github-pages
      url: ${{ steps.deployment.outputs.page_url }}
    steps:
      - id: deployment
        uses: actions/deploy-pages@v4
