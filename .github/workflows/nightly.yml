# This workflow has been checked with actionlint, but has not run on a hosted service.
# GitHub disables it in a public repository after 60 days without activity.
name: Nightly

on:
  schedule:
    - cron: "17 1 * * *"  # In UTC. GitHub delays runs that are due on the hour.
  workflow_dispatch:

permissions:
  contents: read

jobs:
  # GitHub ends a job after six hours, so the long tests are divided. The last part has whatever
  # the others leave.
  long:
    strategy:
      fail-fast: false
      matrix:
        tests:
          - tests/long/test_soak.py
          - tests/long --ignore=tests/long/test_soak.py
          - tests --ignore=tests/long
    uses: ./.github/workflows/run-tests.yml
    with:
      arguments: --long ${{ matrix.tests }} --durations=15
      timeout-minutes: 350

  # Without --start, each run begins at a random seed. It prints the command that replays a failure.
  simulate:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    strategy:
      fail-fast: false
      matrix:
        arguments:
          - --seeds 2000
          - --seeds 2000 --agreement
          - --seeds 2000 --backups
          - --seeds 2000 --calls
          - --seeds 2000 --generations
          - --seeds 2000 --joins
          - --seeds 2000 --keys
          - --seeds 2000 --locks
          - --seeds 4000 --majority
          - --seeds 2000 --operations
          - --seeds 2000 --recover
          - --seeds 2000 --requests
          - --seeds 2000 --rollouts
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-python@v5
        with:
          python-version-file: .python-version
      - run: scripts/simulate ${{ matrix.arguments }}
