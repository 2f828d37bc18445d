#!/bin/sh
# The service is neither started nor restarted: a new node has no configuration yet, and the nodes
# of a cluster must restart one at a time.
set -e

if [ "$1" = configure ]; then
    if ! getent passwd annulet >/dev/null; then
        adduser --quiet --system --group --home /var/lib/annulet --no-create-home annulet
    fi
    if [ ! -e /var/lib/annulet ]; then
        install -d -o annulet -g annulet -m 700 /var/lib/annulet
    fi
    if [ -d /run/systemd/system ]; then
        systemctl --system daemon-reload || true
    fi
fi
