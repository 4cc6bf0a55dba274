#!/usr/bin/env bash
# Power-loss test on a real file system: wal/powerloss.sh [CYCLES [OPTION OF CHECK KILLS...]]
#
# Mounts ext4 on a block device whose write-back cache is a process. Killing that process loses unflushed writes, as a power
# cut would; the backing file keeps the flushed ones. Each cycle puts a server under load, cuts the power, kills the server,
# remounts the file system, and verifies every acknowledged commit.
#
# Needs root, loop devices, FUSE, and the Debian packages nbdkit, libnbd-bin and fuse3; otherwise it reports that and exits.
# Removes its files and mounts on exit. Set SERIATIM_BIN to use an existing binary.
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)

power_on() {
    setsid nbdkit -f -U "$POWERLOSS/socket" --filter=cache file "$POWERLOSS/disk" cache=writeback \
        </dev/null >>"$POWERLOSS/log" 2>&1 &
    echo $! >"$POWERLOSS/cache"
    until [ -S "$POWERLOSS/socket" ]; do sleep 0.01; done
    setsid nbdfuse "$POWERLOSS/device" --unix "$POWERLOSS/socket" </dev/null >>"$POWERLOSS/log" 2>&1 &
    until [ -e "$POWERLOSS/device/nbd" ]; do sleep 0.01; done
    losetup -f --show "$POWERLOSS/device/nbd" >"$POWERLOSS/loop"
    mount "$(cat "$POWERLOSS/loop")" "$POWERLOSS/mount"
}

power_off() {
    kill -9 "$(cat "$POWERLOSS/cache")" 2>/dev/null || true
    rm -f "$POWERLOSS/socket"
}

# Releases the mounts and the loop device after a power cut.
detach() {
    umount -l "$POWERLOSS/mount" 2>/dev/null || true
    [ -s "$POWERLOSS/loop" ] && losetup -d "$(cat "$POWERLOSS/loop")" 2>/dev/null || true
    fusermount3 -uz "$POWERLOSS/device" 2>/dev/null || true
}

# The check switches the power through a pipe, so that the disk's processes have a parent that outlives them.
case ${1:-} in
on | off)
    echo "$1" >"$POWERLOSS/ask"
    read -r answer <"$POWERLOSS/answer"
    [ "$answer" = done ]
    exit
    ;;
esac

answer() {
    local what
    while read -r what <"$POWERLOSS/ask"; do
        case $what in
        off) power_off ;;
        on) detach && power_on ;;
        esac
        echo done >"$POWERLOSS/answer"
    done
}

cycles=${1:-20}
shift $(($# < 1 ? 0 : 1))
for tool in nbdkit nbdfuse fusermount3 losetup mkfs.ext4; do
    command -v "$tool" >/dev/null || { echo "skipped: $tool is not installed (Debian: nbdkit libnbd-bin fuse3)"; exit 0; }
done
if [ "$(id -u)" != 0 ] || [ ! -e /dev/fuse ] || ! losetup -f >/dev/null 2>&1; then
    echo "skipped: root, /dev/fuse and a free loop device are needed"
    exit 0
fi

seriatim=${SERIATIM_BIN:-$root/target/release/seriatim}
[ -n "${SERIATIM_BIN:-}" ] || cargo build --release --quiet --manifest-path "$root/Cargo.toml" -p seriatim-cli
POWERLOSS=$(mktemp -d)
export POWERLOSS
mkdir "$POWERLOSS/device" "$POWERLOSS/mount"
mkfifo "$POWERLOSS/ask" "$POWERLOSS/answer"
trap 'kill "$answers" 2>/dev/null || true; power_off; detach; rm -rf "$POWERLOSS"' EXIT
truncate -s 1G "$POWERLOSS/disk"
mkfs.ext4 -q -F "$POWERLOSS/disk"
answer 2>/dev/null &
answers=$!
"$root/wal/powerloss.sh" on
"$seriatim" check kills --data "$POWERLOSS/mount/data" --power "$root/wal/powerloss.sh" --cycles "$cycles" \
    "$@"
