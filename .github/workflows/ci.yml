# This workflow has been checked with actionlint, but has not run on a hosted service.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  # scripts/test defines the groups. Together they are what .ci/run runs without arguments.
  test:
    strategy:
      fail-fast: false  # One run shows all failures.
      matrix:
        group: [checks, in-process, process, system]
    uses: ./.github/workflows/run-tests.yml
    with:
      arguments: --system=${{ matrix.group }}
      timeout-minutes: 60
