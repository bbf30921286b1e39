# shellcheck shell=bash
# Validates TEST_SEEDS (see tests/support/seeds.rs) before a long build, and passes it to weft-sim.

# A number without leading zeros, within the range of the shell's arithmetic.
seed_pattern='(0|[1-9][0-9]{0,17})'

if [ "${TEST_SEEDS:-all}" != all ]; then
  if ! [[ $TEST_SEEDS =~ ^$seed_pattern\.\.$seed_pattern$ ]] || ((BASH_REMATCH[1] >= BASH_REMATCH[2])); then
    echo "$0: invalid TEST_SEEDS \"$TEST_SEEDS\": use \`all\`, or a range such as 17..18 for seed 17" >&2
    exit 2
  fi
fi

# seed_options RANGE: prints weft-sim's options for these fixed seeds, or for those of TEST_SEEDS.
seed_options() {
  local range=$1
  [ "${TEST_SEEDS:-all}" = all ] || range=$TEST_SEEDS
  echo "--from ${range%..*} --seeds $((${range#*..} - ${range%..*}))"
}
