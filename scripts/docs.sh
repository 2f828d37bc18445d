#!/usr/bin/env bash
# Builds target/docs/site, and installs the tools for it. `make docs` first builds the argument
# and installs the Python package.
#
#   scripts/docs.sh RUSTDOC_DIRECTORY
set -euo pipefail

if [[ $# -ne 1 || ! -d $1 ]]; then
    sed -n '2,5s/^# \{0,1\}//p' "$0" >&2
    exit 2
fi
rustdoc=$(realpath "$1")
cd "$(dirname "${BASH_SOURCE[0]}")/.."
tools=scripts/docs
out=target/docs
api=$out/site/api

mdbook=$(scripts/tool.sh mdbook)
scripts/python.sh run pip install --quiet --disable-pip-version-check pdoc==16.0.0
if ! cmp -s $tools/package-lock.json $tools/node_modules/.lock; then
    (cd $tools && npm ci --no-audit --no-fund --loglevel=error)
    cp $tools/package-lock.json $tools/node_modules/.lock
fi

rm -rf $out/{src,site}
python3 $tools/book.py $out/src
cp $tools/{book.toml,manual.css} $out/
"$mdbook" build $out

mkdir -p $api
cp -R "$rustdoc" $api/rust
scripts/python.sh run python $tools/python_api.py $api/python
scripts/node.sh run "$PWD/$tools/node_modules/.bin/typedoc" --options "$PWD/$tools/typedoc.json" \
    --out "$PWD/$api/node"

python3 $tools/check_links.py $out/site
echo "Open file://$PWD/$out/site/index.html"
