# shellcheck shell=bash
# The virtual environments in which the Python package is tested and measured. Source it from the
# repository's root.

python_dir=$PWD/target/python
export PATH="$python_dir/venv/bin:$PATH:/usr/sbin:/sbin" PYTHONPYCACHEPREFIX=$python_dir/pycache
export PIP_DISABLE_PIP_VERSION_CHECK=1
# Otherwise each process compiles the standard library, which costs time and memory.
unset PYTHONDONTWRITEBYTECODE

# Below, VERSION names an interpreter from scripts/install-tools.sh, or is `default` for `python3`.

# venv_of VERSION: prints the directory of an interpreter's environment.
venv_of() {
  if [ "$1" = default ]; then echo "$python_dir/venv"; else echo "$python_dir/venv-$1"; fi
}

# install_python_packages VERSION: installs the pinned packages except uWSGI, unless the same
# versions are already there.
install_python_packages() (
  venv=$(venv_of "$1")
  interpreter=python3
  [ "$1" = default ] || interpreter=target/tools/python$1/bin/python3
  mkdir -p "$python_dir"
  # The linters can start while the wheel is being built.
  exec 9> "$venv.lock"
  ! command -v flock > /dev/null || flock 9
  wanted=$(cat python/tests/requirements.txt <(echo "$PWD") | sha256sum)
  [ "$(cat "$venv/versions" 2> /dev/null)" != "$wanted" ] || return 0
  rm -rf "$venv"
  hash -r
  "$interpreter" -m venv "$venv"
  grep -v '^uWSGI==' python/tests/requirements.txt > "$venv/requirements.txt"
  "$venv/bin/pip" install --quiet --no-deps --no-compile --requirement "$venv/requirements.txt"
  echo "$wanted" > "$venv/versions"
)

# install_oldest VERSION: installs the oldest supported Django and SQLAlchemy in the directory
# `oldest` of an environment, unless the same versions are already there.
install_oldest() {
  local venv pins=python/tests/requirements-oldest.txt
  venv=$(venv_of "$1")
  ! cmp -s "$pins" "$venv/oldest/requirements.txt" || return 0
  rm -rf "$venv/oldest"
  "$venv/bin/pip" install --quiet --no-deps --no-compile --target "$venv/oldest" --requirement "$pins"
  cp "$pins" "$venv/oldest/requirements.txt"
}

# install_uwsgi VERSION: compiles uWSGI, which has no wheels, for one interpreter.
install_uwsgi() {
  local venv
  venv=$(venv_of "$1")
  [ ! -x "$venv/bin/uwsgi" ] || return 0
  # A cached build could be linked to another installation of the same Python version.
  APPEND_CFLAGS=-O0 "$venv/bin/pip" install --quiet --no-deps --no-cache-dir --use-pep517 \
    --no-build-isolation "$(grep '^uWSGI==' python/tests/requirements.txt)"
}

# install_wheel PROFILE VERSION...: builds one wheel and installs it for each interpreter, so that
# nothing imports the checkout.
install_wheel() {
  local version
  install_python_packages default
  rm -rf "$python_dir/wheels"
  maturin build --quiet --manifest-path python/Cargo.toml --profile "$1" --compatibility linux \
    --target-dir "$python_dir/build" --out "$python_dir/wheels"
  for version in "${@:2}"; do
    install_python_packages "$version"
    "$(venv_of "$version")/bin/pip" install --quiet --no-deps --no-index --force-reinstall \
      "$python_dir"/wheels/*-cp310-abi3-*.whl
  done
}
