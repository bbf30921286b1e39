#!/usr/bin/env bash
# Generates the manual's references and its web site.
#
#   scripts/docs.sh reference   rewrites the reference tables, the OpenAPI document and the list of
#                               public Rust names from the code
#   scripts/docs.sh site        builds target/site with mdBook, and checks its links
#
# The site needs mdbook, mdbook-mermaid and lychee, which scripts/install-tools.sh installs.
# Exit codes: 0 success, 2 a wrong argument or a missing tool, any other a failed check.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/lib/build.sh
source scripts/lib/steps.sh

reference() {
  UPDATE_REFERENCE=1 run_tests -p weft-agent --lib reference_is_current -- --test-threads 1
  UPDATE_REFERENCE=1 run_tests -p weft-tidy --test tidy reference_is_current
}

# linked PAGE: prints the path of each file that a page links to.
linked() {
  { grep -o ']([^):#]\+[)#]' "$1" || true; } | sed "s|^](|$(dirname "$1")/|; s|.$||" \
    | xargs -r realpath --no-symlinks --relative-to .
}

# The site has the repository's layout, so that the same relative links work in both.
site() {
  local page unlisted book=$scratch/book
  need_tools mdbook mdbook-mermaid lychee
  linked docs/SUMMARY.md > "$scratch/pages"
  unlisted=$(find docs -name '*.md' ! -name SUMMARY.md | grep -vxFf "$scratch/pages" || true)
  [ -z "$unlisted" ] || { echo "add to docs/SUMMARY.md: $unlisted" >&2; return 1; }
  mkdir -p "$book/src"
  while read -r page; do
    echo "$page"
    linked "$page"
  done < "$scratch/pages" | sort -u | xargs cp --dereference --parents --target-directory "$book/src"
  sed 's|](|](docs/|; s|docs/\.\./||' docs/SUMMARY.md > "$book/src/SUMMARY.md"
  printf '\n---\n\n[Contents](docs/SUMMARY.md)\n' >> "$book/src/SUMMARY.md"
  cp docs/book.toml "$book"
  RUST_LOG=warn mdbook-mermaid install "$book"
  mdbook build "$book" --dest-dir "$PWD/target/site" 2>&1 | tee "$scratch/log"
  # A warning means that text was taken for HTML, and is missing from the page.
  ! grep -q WARN "$scratch/log" || return 1
  lychee --offline --include-fragments --no-progress --root-dir "$PWD/target/site" 'target/site/**/*.html' \
    || return 1
}

case ${1-} in
  reference | site) "$1" ;;
  -h | --help) usage ;;
  *) die "expected reference or site (see --help)" ;;
esac
