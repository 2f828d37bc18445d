#!/usr/bin/env bash
# annulet_VERSION_ARCH.deb: the binary, its systemd units, man pages and shell completions.
# DEBFULLNAME and DEBEMAIL name the maintainer; Debian requires one, so the default is a placeholder.
set -euo pipefail
# shellcheck source=scripts/packages/common.sh
source "$(dirname "${BASH_SOURCE[0]}")/common.sh"

sources=$root/deploy/deb
tree=$work/debian/annulet
share=$tree/usr/share
cli=$tree/usr/bin/annulet
maintainer="${DEBFULLNAME:-Annulet} <${DEBEMAIL:-annulet@example.net}>"
# A tilde sorts a pre-release before its release.
deb_version=${version/-/\~}
architecture=$(dpkg --print-architecture)

add() { # mode destination, with the contents on standard input
    install -D -m "$1" /dev/stdin "$2"
}

copy_cli "$cli" --strip-unneeded --remove-section=.comment
mkdir -p "$tree/etc/annulet"
for unit in annulet.service annulet-backup.service annulet-backup.timer; do
    add 644 "$tree/lib/systemd/system/$unit" <"$sources/$unit"
done

"$cli" generate man "$share/man/man1"
gzip -9n "$share"/man/man1/*
"$cli" generate completions bash | add 644 "$share/bash-completion/completions/annulet"
"$cli" generate completions zsh | add 644 "$share/zsh/vendor-completions/_annulet"
"$cli" generate completions fish | add 644 "$share/fish/vendor_completions.d/annulet.fish"

copy_licenses annulet-cli "$work"
add 644 "$share/doc/annulet/copyright" <"$sources/copyright"
gzip -9n <"$work/LICENSE-THIRD-PARTY" | add 644 "$share/doc/annulet/LICENSE-THIRD-PARTY.gz"
gzip -9n <"$root/CHANGELOG.md" | add 644 "$share/doc/annulet/CHANGELOG.md.gz"
gzip -9n <<CHANGELOG | add 644 "$share/doc/annulet/changelog.gz"
annulet ($deb_version) stable; urgency=medium

  * Annulet $version. See CHANGELOG.md.gz for the changes.

 -- $maintainer  $(date -R -u -d "@${SOURCE_DATE_EPOCH:-$(date +%s)}")
CHANGELOG

for script in postinst prerm postrm; do
    add 755 "$tree/DEBIAN/$script" <"$sources/$script.sh"
done
(cd "$tree" && find lib usr -type f | sort | xargs md5sum) | add 644 "$tree/DEBIAN/md5sums"
# dpkg-shlibdeps runs only in a source package.
touch "$work/debian/control"
libraries=$(cd "$work" && dpkg-shlibdeps -O "$cli")
add 644 "$tree/DEBIAN/control" <<CONTROL
Package: annulet
Version: $deb_version
Architecture: $architecture
Maintainer: $maintainer
Installed-Size: $(du -sk "$tree" | cut -f1)
Depends: adduser, ${libraries#shlibs:Depends=}
Recommends: ca-certificates
Section: database
Priority: optional
Description: distributed key-value store
 Annulet is a replicated key-value store whose consistency is chosen per
 bucket and per request. All nodes are alike, and clients reach the replicas
 directly.
 .
 This package contains the server, its systemd units and the command-line tool.
CONTROL

# The file's name has no tilde: GitHub would rename the asset, and SHA256SUMS would not match.
dpkg-deb --root-owner-group -Zxz --build "$tree" \
    "$dist/annulet_${version}_$architecture.deb" >/dev/null
