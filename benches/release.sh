#!/usr/bin/env bash
# Compares the speed of this build with that of a release. Both run benches/src/bin/rates.rs in turns.
#
#   benches/release.sh COMMIT URL [ROUNDS] [WORK:EVENTS…]
#
# URL names a database for this purpose: each run drops the tables `orders` and `outbox`. Prints the medians of both builds,
# and the median of the ratios of each round, with the lowest and the highest.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
usage='usage: benches/release.sh COMMIT URL [ROUNDS] [WORK:EVENTS…]'
release=${1:?$usage} url=${2:?$usage} rounds=${3:-9} works=("${@:4}")
if [ ${#works[@]} = 0 ]; then
  works=(
    save:4000 append:4000 unordered:40000 ordered:40000 few-keys:24000 tx:3000 batch:24000 independent:24000 latency:200
    beside-slow:24000
  )
  # SQLite has one relay, and no server whose requests could be delayed.
  [[ $url == sqlite:* ]] || works+=(two-relays:24000 usual-empty:24000 usual-tx:3000 usual-batch:12000 usual-loop:6000)
fi

old_program=$(benches/build.sh "$release" rates benches/src/bin/rates.rs)
new_program=$(benches/build.sh current rates benches/src/bin/rates.rs)

spread() { # the median, lowest and highest of the numbers on standard input
  sort -g | awk '{ n[NR] = $1 } END { printf "%s (%s to %s)", n[int((NR + 1) / 2)], n[1], n[NR] }'
}

measure() { "$1" "$url" "${work%:*}" "${work#*:}"; }

echo "| work | $release | this build | ratio |"
for work in "${works[@]}"; do
  results=
  for ((round = 0; round < rounds; round++)); do
    # Neither always runs first.
    if ((round % 2)); then
      new=$(measure "$new_program") old=$(measure "$old_program")
    else
      old=$(measure "$old_program") new=$(measure "$new_program")
    fi
    results+="$old $new"$'\n'
  done
  column() { awk "NF { print $1 }" <<<"$results" | spread; }
  echo "| ${work%:*} | $(column "\$1") | $(column "\$2") | $(column "sprintf(\"%.2f\", \$2 / \$1)") |"
done
