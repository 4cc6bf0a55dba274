#!/usr/bin/env bash
# Runs a command in a directory on an imitated cloud volume: perf/slow-volume.sh COMMAND...
#
# The volume is ext4 on a device in memory (`slow_device.py`). Each write takes 2 ms, and there is no cache to flush.
# SLOW_VOLUME_GIB sets its size, which is 4 by default. Each block that was ever written takes memory.
# Needs root, loop devices, FUSE and Python 3; without them it exits with 1.
set -euo pipefail
if [ "$(id -u)" != 0 ] || [ ! -e /dev/fuse ] || ! losetup -f >/dev/null 2>&1; then
    echo "cannot imitate a slow volume: run as root, on a machine with /dev/fuse and a free loop device" >&2
    exit 1
fi
home=$(mktemp -d) device=

release() {
    umount "$home/mount" 2>/dev/null || umount -l "$home/mount" 2>/dev/null || true
    if [ -n "$device" ]; then
        # The setting would outlast the device.
        echo "write back" >"/sys/block/${device#/dev/}/queue/write_cache"
        losetup -d "$device"
    fi
    umount -l "$home/disk" 2>/dev/null || true
    rm -rf --one-file-system "$home"
}
trap release EXIT

chmod 755 "$home"
mkdir "$home/mount"
touch "$home/disk"
{
    mount --internal-only -t fuse -o fd=3,rootmode=100000,user_id=0,group_id=0 slow-device "$home/disk"
    # A real volume does not wait for this machine's processors. Ctrl-C must not end the device before it is unmounted.
    setsid nice -n -20 python3 "$(dirname "$0")/slow_device.py" <&3 >/dev/null &
} 3<>/dev/fuse
device=$(losetup --direct-io=on -f --show "$home/disk")
echo "write through" >"/sys/block/${device#/dev/}/queue/write_cache"
mkfs.ext4 -q -b 4096 -N 16384 -E nodiscard,lazy_journal_init=1 "$device"
mount -o noinit_itable "$device" "$home/mount"
chmod 1777 "$home/mount"
(cd "$home/mount" && "$@")
