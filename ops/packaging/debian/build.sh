#!/usr/bin/env bash
# Usage: build.sh PYTHON DIR
# Builds a Debian package for this architecture. It runs on PYTHON, which it does not contain. Needs dpkg-deb.
# With a C23 compiler and Python's headers, the package also contains the optional hashing module.
# The package installs into /opt/ostraka, with the versions in requirements/all.txt. It includes the
# message broker and LDAP clients, because it has no pip with which to add them later.
set -euo pipefail
python=$("$1" -c 'import os, sys; print(os.path.realpath(sys.executable))')
case $python in
    /home/* | /root/* | /run/user/*) # the units hide these directories
        echo "The services cannot run $python. Set PYTHON to a Python 3.15 outside home directories." >&2
        exit 1 ;;
esac
out=$(realpath -m "$2")
cd "$(dirname "$0")/../../.."
mkdir -p "$out"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
tree=$work/tree
home=$tree/opt/ostraka
"$python" -m venv "$home"
pip=("$home/bin/python" -m pip install --quiet --disable-pip-version-check --no-input --no-compile)
"${pip[@]}" --require-hashes -r requirements/all.txt
# setuptools would package whatever an earlier build has left in ./build, such as deleted modules.
printf '[build]\nbuild_base = %s\n' "$work/build" > "$work/setup.cfg"
DIST_EXTRA_CONFIG=$work/setup.cfg "${pip[@]}" --no-deps --no-build-isolation .
"$home/bin/python" -B -m ops.generators.reference.man_page "$work/ostraka.1"
install -D -m 0644 "$work/ostraka.1" "$tree/usr/share/man/man1/ostraka.1"
gzip -9n "$tree/usr/share/man/man1/ostraka.1"
for place in bash:bash-completion/completions/ostraka zsh:zsh/vendor-completions/_ostraka fish:fish/vendor_completions.d/ostraka.fish; do
    "$home/bin/ostraka" completion "${place%%:*}" | install -D -m 0644 /dev/stdin "$tree/usr/share/${place#*:}"
done
"$home/bin/python" -m pip uninstall --quiet --yes --disable-pip-version-check pip
# Launchers contain the absolute path of their interpreter, so replace the build path with the final one.
grep -rlIF "$home" "$home" | xargs -r sed -i "s#$home#/opt/ostraka#g"
find "$home" -name __pycache__ -prune -exec rm -rf {} +
# The services' user cannot write bytecode, and bytecode that root wrote would outlast the package.
"$python" -m compileall -q -j 0 --invalidation-mode checked-hash -s "$tree" -p / "$home/lib"
mkdir -p "$tree/usr/bin"
ln -s /opt/ostraka/bin/ostraka "$tree/usr/bin/ostraka"
install -D -m 0644 -t "$tree/lib/systemd/system" ops/docs/systemd/ostraka*
# The preset keeps the services disabled, even on the first boot of an image that contains this package.
install -D -m 0644 ops/packaging/debian/ostraka.preset "$tree/lib/systemd/system-preset/50-ostraka.preset"
install -D -m 0755 -t "$tree/usr/lib/ostraka" ops/packaging/debian/control-services
"$home/bin/python" -I -B -m ops.runtime.licenses | install -D -m 0644 /dev/stdin "$tree/usr/share/doc/ostraka/copyright"

version=$(sed -n 's/^version = "\(.*\)"/\1/p' pyproject.toml)
architecture=$(dpkg --print-architecture)
# A Python from a package must be there before preinst checks it.
python_package=$(dpkg-query --search "$python" 2>/dev/null | sed -E 's/(-minimal)?:.*//') || python_package=
mkdir "$tree/DEBIAN"
cat > "$tree/DEBIAN/control" <<END
Package: ostraka
Version: $version
Architecture: $architecture
Maintainer: Ostraka <ostraka@localhost>
Section: net
Priority: optional
Depends: passwd${python_package:+
Pre-Depends: $python_package}
Installed-Size: $(du -sk "$tree" | cut -f1)
Description: S3-compatible object store with erasure coding
 Runs as one command on one machine, or as a cluster over etcd.
END
sed "s#@PYTHON@#$python#" ops/packaging/debian/preinst | install -m 0755 /dev/stdin "$tree/DEBIAN/preinst"
install -m 0755 -t "$tree/DEBIAN" ops/packaging/debian/postinst ops/packaging/debian/prerm ops/packaging/debian/postrm
chmod -R u=rwX,go=rX "$tree"
dpkg-deb --root-owner-group -Zxz -z1 --build "$tree" "$out/ostraka_${version}_$architecture.deb"
