#!/usr/bin/env bash
# A RUSTC_WORKSPACE_WRAPPER that inlines small functions in the crates where tests spend their time.
# Unoptimised code mostly calls the standard library's one-line functions. These passes remove the
# calls much faster than an optimisation level would, and keep assertions and overflow checks.
# This needs Bash, because dash drops variables such as CARGO_BIN_EXE_weft-bench.

case "${CARGO_CRATE_NAME-} $*" in
  *incremental=*) exec "$@" ;; # a single codegen unit would make each edit slow
  "weft_proto "*opt-level=2*)
    # A few of that level's passes make its tests nearly as fast, and compile in 60 % of the time.
    before='function(lower-expect,sroa,early-cse,simplifycfg)'
    after='function(sroa,early-cse,instcombine<no-verify-fixpoint>,simplifycfg,memcpyopt)'
    exec "$@" -C no-prepopulate-passes -C llvm-args=-inline-threshold=100 \
      -C "passes=$before,cgscc(inline,function-attrs,$after),globaldce,name-anon-globals"
    ;;
  *opt-level=*) exec "$@" ;;
esac
case ${CARGO_CRATE_NAME-} in
  weft | weft_broker | weft_cache | weft_cache_interleaved | interleave | weft_resp | weft_strong)
    # Functions are inlined only within a codegen unit.
    exec "$@" -C codegen-units=1 \
      -C 'passes=function(sroa,simplifycfg),cgscc(inline,function(sroa,early-cse,simplifycfg)),globaldce'
    ;;
esac
exec "$@"
