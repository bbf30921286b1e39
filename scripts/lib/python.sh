# shellcheck shell=bash
# The virtual environment in which the Python package is tested and measured. Source it from the
# repository's root.

python_dir=$PWD/target/python
export PATH="$python_dir/venv/bin:$PATH:/usr/sbin:/sbin" PYTHONPYCACHEPREFIX=$python_dir/pycache
export PIP_DISABLE_PIP_VERSION_CHECK=1
# Otherwise each process compiles the standard library, which costs time and memory.
unset PYTHONDONTWRITEBYTECODE

# Installs the pinned packages, unless the same versions are already there.
install_python_packages() (
  mkdir -p "$python_dir"
  # The linters can start while the wheel is being built.
  exec 9> "$python_dir/lock"
  ! command -v flock > /dev/null || flock 9
  wanted=$(cat python/tests/requirements.txt <(echo "$PWD") | sha256sum)
  [ "$(cat "$python_dir/versions" 2> /dev/null)" != "$wanted" ] || return 0
  rm -rf "$python_dir/venv"
  hash -r
  python3 -m venv "$python_dir/venv"
  hash -r
  pip install --quiet --no-deps --no-compile --requirement python/tests/requirements.txt
  echo "$wanted" > "$python_dir/versions"
)

# install_wheel PROFILE: builds the wheel and installs it, so that nothing imports the checkout.
install_wheel() {
  install_python_packages
  rm -rf "$python_dir/wheels"
  maturin build --quiet --manifest-path python/Cargo.toml --profile "$1" --compatibility linux \
    --target-dir "$python_dir/build" --out "$python_dir/wheels"
  pip install --quiet --no-deps --no-index --force-reinstall "$python_dir"/wheels/*-cp310-abi3-*.whl
}
