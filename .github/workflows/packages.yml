# Builds the files of a tag, and keeps them as artifacts of the run. It publishes nothing.
name: Packages

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  packages:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # A package needs a C library at least as new as the one that it was built with.
    container: rust:1.100.1-bookworm
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/setup-node@v4
        with:
          node-version: 20
      - run: deploy/package
      - run: deploy/clients
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: target/dist
          if-no-files-found: error

  image:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
      - run: deploy/image --tag "quoring:${GITHUB_REF_NAME#v}"
      - run: docker save --output quoring-image.tar quoring
      - uses: actions/upload-artifact@v4
        with:
          name: image
          path: quoring-image.tar
          if-no-files-found: error
