# Source this file for helpers that find a Python and install packages into the environment $venv.

say() { printf '==> %s\n' "$*" >&2; }

fail() {
  printf 'error: %s\n' "$1" >&2
  [ $# -lt 2 ] || printf 'hint: %s\n' "$2" >&2
  exit 1
}

# find_python [PREFERRED]: print the first Python 3.11 or newer that can create virtual environments.
# After the preferred one comes the distribution's: unlike many builds from version managers, it has
# compiler optimizations and needs a quarter less time. An empty shim of a version manager fails to run
# and is skipped. The server's user cannot use a Python that is private to root.
find_python() {
  local candidate
  for candidate in ${PYTHON:-${1:-} /usr/bin/python3 python3.15 python3.14 python3.13 python3.12 python3.11 python3}; do
    if "$candidate" -c 'import ensurepip, sys, venv; sys.exit(sys.version_info < (3, 11))' 2>/dev/null; then
      # Resolve the path, because an active .venv may be about to be rebuilt.
      "$candidate" -c 'import os, sys; print(os.path.realpath(sys.executable))'
      return
    fi
  done
  fail "no Python 3.11 or newer with its venv module found${PYTHON:+ at PYTHON=$PYTHON}; python3 is $(python3 --version 2>&1 || true)" \
    "on Debian and Ubuntu: apt-get install python3-venv; or choose one: PYTHON=/path/to/python3 $0"
}

# Run pip, and show its output only if it fails.
run_pip() {
  local log=$venv/pip.log
  if "$venv/bin/python" -m pip install --retries 2 --disable-pip-version-check "$@" >"$log" 2>&1; then
    return
  fi
  grep -v '^  ' "$log" | tail -n 15 >&2
  if grep -qE 'No matching distribution|Could not find a version|NewConnectionError|Max retries' "$log"; then
    fail "pip found no package index with the required packages" \
      "the first run needs an index; set PIP_INDEX_URL to use a different one (pip's output is in $log)"
  fi
  fail "pip could not install the dependencies" "pip's output is in $log"
}
