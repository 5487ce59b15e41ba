#!/usr/bin/env bash
# Prints a link to every documented item in target/doc, for the list of a new release.
# Hidden items have no pages. Those that an earlier release documented are in its list, and the others carry no promise.
set -euo pipefail
cd "$(dirname "$0")/../../../target/doc"
# What follows one of these on a page is of traits, which have pages of their own.
ends='(trait|synthetic|blanket)-implementations"|foreign-impls"|implementors"|deref-methods-'
find kv_wal kv_store kv_repl kv_server kv_node -name '*.html' ! -name all.html | LC_ALL=C sort | while read -r page; do
  # Private modules have pages that only lead on.
  grep -q 'http-equiv="refresh"' "$page" && continue
  module=$(dirname "$page" | sed 's|/|::|g')
  file=$(basename "$page" .html)
  case $file in
    index) item=$module members='reexport' ;;
    *) item=$module::${file#*.} members='structfield|variant|method|tymethod|associatedtype|associatedconstant' ;;
  esac
  [[ $file == fn.* ]] && echo "[$item()]" || echo "[$item]"
  sed -E "s/id=\"($ends)/\n&/g" "$page" | sed -E "/^id=\"($ends)/,\$d" |
    { grep -oE "id=\"($members)\.\w+(\.field\.\w+)?\"" || true; } |
    sed -E "s/id=\"(ty)?method\.(.*)\"/[$item::\2()]/; s/id=\"\w+\.(.*)\"/[$item::\1]/; s/\.field\./::/"
done
