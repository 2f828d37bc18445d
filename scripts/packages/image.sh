#!/usr/bin/env bash
# annulet-VERSION-SYSTEM.oci.tar: the image annulet:VERSION, built from scratch with buildah.
set -euo pipefail
# shellcheck source=scripts/packages/common.sh
source "$(dirname "${BASH_SOURCE[0]}")/common.sh"

rootfs=$work/context/rootfs
buildah=("$("$root/scripts/tool.sh" buildah)" --storage-driver vfs
    --root "$work/storage" --runroot "$work/run")

copy_cli "$rootfs/usr/bin/annulet" -S
copy_licenses annulet-cli "$rootfs/usr/share/doc/annulet"

# The shared libraries and the loader come from this Debian system, with their licences.
ldd "$rootfs/usr/bin/annulet" | grep -o '/[^ ]*' | while read -r library; do
    install -D -m 755 "$library" "$rootfs$library"
done
for package in libc6 libgcc-s1 ca-certificates; do
    install -D -m 644 {,"$rootfs"}"/usr/share/doc/$package/copyright"
done
cp -RL /usr/share/common-licenses "$rootfs/usr/share/"

# For backups to S3. The system's own bundle could include private CAs of the build machine.
mkdir -p "$rootfs/etc/ssl/certs" "$rootfs/etc/annulet" "$work/context/empty"
awk 1 /usr/share/ca-certificates/mozilla/*.crt >"$rootfs/etc/ssl/certs/ca-certificates.crt"
printf '%s\n' 'root:x:0:0::/:/sbin/nologin' \
    'annulet:x:65532:65532::/var/lib/annulet:/sbin/nologin' >"$rootfs/etc/passwd"
printf '%s\n' 'root:x:0:' 'annulet:x:65532:' >"$rootfs/etc/group"
echo 'hosts: files dns' >"$rootfs/etc/nsswitch.conf"
install -d -m 1777 "$rootfs/tmp"

"${buildah[@]}" build --quiet --isolation chroot --pull-never --build-arg "VERSION=$version" \
    --file "$root/deploy/image/Containerfile" --tag annulet "$work/context" >/dev/null
"${buildah[@]}" push --quiet annulet "oci:$work/layout:annulet:$version"
python3 "$root/scripts/packages/docker_names.py" "$work/layout" "annulet:$version"
tar -C "$work/layout" --owner=0 --group=0 --numeric-owner \
    -cf "$dist/annulet-$version-$system.oci.tar" oci-layout index.json manifest.json blobs
