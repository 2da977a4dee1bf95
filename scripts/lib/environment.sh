# Source this file to create the project's virtual environment, in .venv or $HEROCTL_VENV, and to put
# it first on PATH.
#
# The first run takes up to a minute; later runs only compare a hash. The environment is rebuilt
# when pyproject.toml, requirements.lock or the Python version changes. A script that uses only
# HeroCtl sets needs_development_tools=no first.

set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
venv=${HEROCTL_VENV:-$root/.venv}
constraints=${HEROCTL_CONSTRAINTS:-$root/requirements.lock}

source "$root/scripts/lib/python.sh"

hash_inputs() {
  { "$1" --version; cat "$root/pyproject.toml" "$constraints"; } | cksum
}

# Compiling every module of every package would take longer than installing them. Python compiles the
# few that are used when it first imports them.
install_pinned() { run_pip --no-compile --constraint "$constraints" "$@"; }

make_environment() {
  local python=$1
  say "creating $venv with $("$python" --version) and installing heroctl (once)"
  rm -rf "$venv"
  "$python" -m venv "$venv"
  HEROCTL_PURE=1 install_pinned --editable "$root"
}

install_development_tools() {
  say "installing the development tools (once)"
  run_pip --no-compile --upgrade 'pip>=25.1' # the first version that supports --group
  install_pinned --group "$root/pyproject.toml:dev"
}

ensure_environment() {
  local python wanted
  python=$(find_python "python$(cat "$root/.python-version")")
  wanted=$(hash_inputs "$python")
  # Two scripts that start at the same time must not build the same directory.
  exec 9<"$root/pyproject.toml"
  # macOS has no flock command. The lock outlives this Python, because the shell keeps the file open.
  "$python" -c 'import fcntl; fcntl.flock(9, fcntl.LOCK_EX)'
  if [ ! -x "$venv/bin/heroctl" ] || [ "$(cat "$venv/stamp" 2>/dev/null)" != "$wanted" ]; then
    make_environment "$python"
    printf '%s\n' "$wanted" >"$venv/stamp"
  fi
  if [ "${needs_development_tools:-yes}" = yes ] && [ ! -e "$venv/development-stamp" ]; then
    install_development_tools
    touch "$venv/development-stamp"
  fi
  exec 9<&-
  export PATH=$venv/bin:$PATH
  cd "$root"
}

# Make Python import the compiled wheel that users install, instead of the checkout's sources.
use_wheel() {
  PYTHONPATH=$(PYTHONPATH=$root python -m benchmarks.helpers.wheels)
  export PYTHONPATH PYTHONSAFEPATH=1 # otherwise -m heroctl_cli runs the checkout
}

# With this variable set, every process recompiles HeroCtl's modules, which is half of a node's startup time.
unset PYTHONDONTWRITEBYTECODE

ensure_environment
