# Makes the project's own Python environment in .venv, or $HEROCTL_VENV, and puts it first on PATH.
# To be sourced.
#
# The first time takes up to a minute; after that only a hash is compared. The environment is made
# again when pyproject.toml, requirements.lock or the Python that it was made with has changed.

set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
venv=${HEROCTL_VENV:-$root/.venv}

source "$root/scripts/lib/python.sh"

stamp_of() {
  { "$1" --version; cat "$root/pyproject.toml" "$root/requirements.lock"; } | sha256sum
}

make_environment() {
  local python=$1
  say "making $venv with $("$python" --version) (once; up to a minute)"
  rm -rf "$venv"
  "$python" -m venv "$venv"
  run_pip --upgrade 'pip>=25.1' # the first that knows --group
  say "installing heroctl and its development tools"
  HEROCTL_PURE=1 run_pip --constraint "$root/requirements.lock" --group "$root/pyproject.toml:dev" --editable "$root"
}

ensure_environment() {
  local python wanted
  python=$(find_python)
  wanted=$(stamp_of "$python")
  # Two scripts that start at once must not build the same folder.
  exec 9<"$root/pyproject.toml"
  flock 9
  if [ ! -x "$venv/bin/heroctl" ] || [ "$(cat "$venv/stamp" 2>/dev/null)" != "$wanted" ]; then
    make_environment "$python"
    printf '%s\n' "$wanted" >"$venv/stamp"
  fi
  exec 9<&-
  export PATH=$venv/bin:$PATH
  cd "$root"
}

# Has Python run HeroCtl as users get it, with machine code, in place of the checkout's sources.
use_wheel() {
  say "building what users get (half a minute when base/codec.py or state/ has changed)"
  "$venv/bin/uv" pip install --quiet --no-deps --compile-bytecode --reinstall-package heroctl \
    --python "$venv/bin/python" --target "$venv/wheel" "$root"
  export PYTHONPATH=$venv/wheel PYTHONSAFEPATH=1 # else -m heroctl_cli is that of the checkout
}

ensure_environment

# Where it is set, each process compiles HeroCtl's modules anew: half of a node's start.
unset PYTHONDONTWRITEBYTECODE
