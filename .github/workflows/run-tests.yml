# The job that ci.yml and nightly.yml share: .ci/run in a Debian container.
# This workflow has been checked with actionlint, but has not run on a hosted service.
name: Run tests

on:
  workflow_call:
    inputs:
      arguments:
        description: The arguments of .ci/run
        type: string
        required: true
      timeout-minutes:
        description: The time limit, which GitHub caps at 360
        type: number
        required: true

permissions:
  contents: read

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ inputs.timeout-minutes }}
    # The system tests install Debian's packages and npm's axe-core. They mount file systems and
    # create namespaces, so the container is privileged.
    container:
      image: node:26-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0  # The version counts the commits since the last release.
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - name: Install the Python of .python-version, with the library that uWSGI links to
        run: |
          version=$(cat .python-version)
          micromamba create --yes --prefix /opt/python --channel conda-forge "python=$version" libpython
          ln -s "/opt/python/bin/python$version" /usr/local/bin
      - name: Let git read a checkout that another user owns
        run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run ${{ inputs.arguments }}
