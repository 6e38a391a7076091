# Publishes the manual. In the repository's settings, the source of Pages must be "GitHub Actions".
# This workflow has not run yet. It has only been checked with actionlint.
name: Manual

on:
  push:
    branches: [main]
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: pages

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: rustup update stable
      # The script pins the version of mdBook.
      - uses: actions/cache@v4
        with:
          path: target/tools
          key: mdbook-${{ hashFiles('scripts/setup.sh') }}
      - run: make docs
      - uses: actions/upload-pages-artifact@v3
        with:
          path: target/book

  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      pages: write
      id-token: write
    environment:
      name: github-pages
      url: ${{ steps.pages.outputs.page_url }}
    steps:
      - id: pages
        uses: actions/deploy-pages@v4
