#!/usr/bin/env bash
# Usage: build.sh PYTHON OUTPUT_DIRECTORY
# Builds what a release publishes: the sdist, a wheel with the native module for this architecture, a
# pure wheel for all others, and the sdist and wheel of the pytest plugin.
# Needs git, a C compiler with Python's headers, and a PYTHON that has pip and setuptools.
set -euo pipefail
python=$(realpath --no-symlinks "$1")
output=$(realpath --canonicalize-missing "$2")
cd "$(dirname "$0")/../../.."
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct)}
export SOURCE_DATE_EPOCH
glibc_minor=17 # manylinux2014

fail() {
    echo "$1" >&2
    exit 1
}

# build_sdist PROJECT: builds the sdist and unpacks it in $work/unpacked. Wheels are built from that
# copy, which proves that the sdist is complete.
build_sdist() {
    local name
    name=$(cd "$1" && "$python" -c 'import sys; from setuptools import build_meta
print(build_meta.build_sdist(sys.argv[1]))' "$work/built" | tail -n 1)
    rm -rf "$work/unpacked" && mkdir "$work/unpacked"
    tar -xf "$work/built/$name" -C "$work/unpacked" --strip-components 1
}

build_wheel() {
    rm -rf "$work/unpacked/build"
    "$python" -m pip wheel --quiet --disable-pip-version-check --no-cache-dir --no-deps \
        --no-build-isolation --wheel-dir "$work/built" "$@" "$work/unpacked"
}

# A copy of the sources keeps the leftovers of earlier builds out.
mkdir "$work/source"
git ls-files -z --cached --others --exclude-standard -- . ':!tests' |
    tar -c --null --ignore-failed-read -T - | tar -x -C "$work/source"

build_sdist "$work/source"
# Python's own linker command can embed the path of its installation.
LDSHARED="${CC:-cc} -shared" build_wheel --config-settings \
    "--build-option=--py-limited-api=cp315 --plat-name=manylinux_2_${glibc_minor}_$(uname -m)"
module=$(echo "$work"/unpacked/build/lib.*/gateway/s3/native_md5.abi3*.so)
[ -f "$module" ] || fail "The native module was not built. Install a C compiler and Python's headers."
# The platform tag promises that the module needs only the C library, and no newer one than it names.
too_new=$(objdump -p "$module" | awk -v minor="$glibc_minor" '
    $1 == "NEEDED" && $2 !~ /^(libc\.so\.6|ld-linux.*)$/ { print $2 }
    $NF ~ /^GLIBC_/ { split($NF, version, "."); if (version[2] + 0 > minor) print $NF }')
[ -z "$too_new" ] || fail "The native module needs $too_new. Build it on a system with an older glibc."

sed -i '/^\[\[tool.setuptools.ext-modules\]\]/,/^$/d' "$work/unpacked/pyproject.toml"
build_wheel

cp LICENSE "$work/source/ops/pytest_plugin"
build_sdist "$work/source/ops/pytest_plugin"
build_wheel

mkdir -p "$output"
cp -v "$work"/built/* "$output"
