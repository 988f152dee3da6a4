# Builds and tests the wheels of a tag, attaches them to a draft release, and can publish them to PyPI.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  # The version with which the tests ran. It overrides the runner's own.
  RUSTUP_TOOLCHAIN: "1.100.1"

jobs:
  # Includes `cargo test`.
  checks:
    uses: ./.github/workflows/checks.yml

  wheel:
    strategy:
      matrix:
        include:
          - arch: x86_64
            runner: ubuntu-24.04
          - arch: aarch64
            runner: ubuntu-24.04-arm
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Install Rust
        run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - name: Build the wheels
        run: |
          clients/pip/build-wheel ${{ matrix.arch }}
          clients/pip/build-wheel --students ${{ matrix.arch }}
      - name: Install the full wheel
        run: |
          python3 -m venv "$RUNNER_TEMP/venv"
          "$RUNNER_TEMP/venv/bin/pip" install target/wheels/ovid_toolkit-*.whl
          echo "$RUNNER_TEMP/venv/bin" >>"$GITHUB_PATH"
      - name: Check that it has the tag's version
        run: test "$(ovid --version)" = "ovid ${GITHUB_REF_NAME#v}"
      - name: Grade a correct and a wrong Raft on the runner
        run: |
          ovid lab doctor
          ovid grade --lab raft labs/raft/solution --jobs auto
          status=0
          ovid grade --lab raft labs/raft/wrong/votes-twice.patch --jobs auto || status=$?
          test "$status" = 1
      - name: Grade with the students' wheel in a default container
        run: |
          docker run --rm --volume "$PWD/target/wheels:/wheels:ro" --volume "$PWD/labs/raft/solution:/raft:ro" python:3.9-slim \
            sh -c 'pip install /wheels/ovid_toolkit_student-*.whl && ovid lab doctor && ovid grade --lab raft /raft --jobs auto'
      - uses: actions/upload-artifact@v7
        with:
          name: wheel-${{ matrix.arch }}
          path: target/wheels/*.whl
          if-no-files-found: error

  release:
    needs: [checks, wheel]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          path: wheels
          merge-multiple: true
      - name: Create the draft
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" wheels/*.whl --repo "$GITHUB_REPOSITORY" --draft --verify-tag --title "$GITHUB_REF_NAME"

  # docs/install.md says how to enable this job.
  pypi:
    if: vars.PUBLISH_TO_PYPI == 'true'
    needs: release
    strategy:
      matrix:
        include:
          - project: ovid-toolkit
            files: ovid_toolkit
          - project: ovid-toolkit-student
            files: ovid_toolkit_student
    runs-on: ubuntu-24.04
    environment: pypi-${{ matrix.project }}
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          path: wheels
          merge-multiple: true
      - name: Select the project's wheels
        run: mkdir dist && mv wheels/${{ matrix.files }}-*.whl dist/
      - uses: pypa/gh-action-pypi-publish@release/v1
