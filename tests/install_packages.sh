#!/usr/bin/env bash
# Installs Debian packages: install_packages.sh PACKAGE... It waits if another process holds one of apt's locks.
set -euo pipefail
export DEBIAN_FRONTEND=noninteractive LC_ALL=C
lock_wait_s=600

# apt itself can wait only for dpkg's lock, not for those of the package lists and the downloads.
apt_get() {
    local deadline=$((SECONDS + lock_wait_s)) output
    until output=$(apt-get -qq -o DPkg::Lock::Timeout=$lock_wait_s "$@" 2>&1); do
        echo "$output"
        [[ $output == *"Could not get lock"* && $SECONDS -lt $deadline ]] || return 1
        sleep 1
    done
}

apt_get update
apt_get install -y --no-install-recommends "$@"
