#!/bin/sh
# Even a purge keeps the data, the keys in /etc/annulet and the user that owns them.
set -e

if [ "$1" = purge ]; then
    rm -f /etc/systemd/system/multi-user.target.wants/annulet.service \
        /etc/systemd/system/timers.target.wants/annulet-backup.timer
fi
if [ -d /run/systemd/system ]; then
    systemctl --system daemon-reload || true
fi
