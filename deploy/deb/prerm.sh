#!/bin/sh
set -e

if [ "$1" = remove ] && [ -d /run/systemd/system ]; then
    deb-systemd-invoke stop annulet-backup.timer annulet-backup.service annulet.service || true
fi
