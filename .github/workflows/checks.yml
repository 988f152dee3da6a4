# The quick tests, the grader and the lints. The system tests need root, and are left to .ci/run.
name: checks

on:
  push:
    branches: ["**"]
  pull_request:
  # For release.yml.
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

env:
  # The same version as in release.yml. A newer Clippy has more lints.
  RUSTUP_TOOLCHAIN: "1.100.1"

jobs:
  checks:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - name: Install Rust
        run: >-
          rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
          --target aarch64-unknown-linux-gnu
      - name: Allow mounts in user namespaces
        run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - name: Run the checks
        run: .ci/run 'lint/*' quick grade/chatroom site
