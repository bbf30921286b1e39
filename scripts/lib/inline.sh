#!/usr/bin/env bash
# A RUSTC_WORKSPACE_WRAPPER that inlines small functions in the crates where tests spend their time.
# Unoptimised code mostly calls the standard library's one-line functions. These passes remove the
# calls much faster than an optimisation level would, and keep assertions and overflow checks.
# This needs Bash, because dash drops variables such as CARGO_BIN_EXE_weft-bench.

case $* in
  # Leaves optimised builds as they are, and incremental ones quick.
  *opt-level=* | *incremental=*) exec "$@" ;;
esac
case ${CARGO_CRATE_NAME-} in
  weft | weft_broker | weft_cache | weft_cache_interleaved | interleave | weft_resp | weft_strong)
    # Functions are inlined only within a codegen unit.
    exec "$@" -C codegen-units=1 \
      -C 'passes=function(sroa,simplifycfg),cgscc(inline,function(sroa,early-cse,simplifycfg)),globaldce'
    ;;
esac
exec "$@"
