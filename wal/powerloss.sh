#!/usr/bin/env bash
# Power-loss test on a real file system: wal/powerloss.sh [CYCLES [--slow] [OPTION OF CHECK KILLS...]]
#
# Mounts ext4 on a block device whose write-back cache is a process. Killing that process loses unflushed writes, as a power
# cut would; the backing file keeps the flushed ones. Each cycle puts a server under load, cuts the power, kills the server,
# remounts the file system, and verifies every acknowledged commit.
#
# With --slow each write to the device takes 2 ms longer, so that the server has several groups in flight. The run is
# inconclusive unless a start has found several groups in doubt.
#
# With --embedded a program with an embedded database takes the server's place, and each cycle also makes the disk's writes fail
# and restarts the program without a remount. ext4 then has its journal on a second device, so that it stays writable.
# Some cycles fill the store's memtables, so that faults also strike flushes and compactions.
#
# Needs root, loop devices, FUSE, and the Debian packages nbdkit, libnbd-bin and fuse3; without them it exits with 1.
# Removes its files and mounts on exit. Set SERIATIM_BIN to use an existing binary.
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)

# Starts a device. Its writes fail while the file NAME.fails exists.
attach() {
    local base=$POWERLOSS/$1
    setsid nbdkit -f -U "$base.socket" --filter=error --filter=delay --filter=cache file "$base" cache=writeback \
        delay-write="$write_delay" \
        error-pwrite=EIO error-pwrite-rate=100% error-pwrite-file="$base.fails" </dev/null >>"$POWERLOSS/log" 2>&1 3>&- &
    echo $! >"$base.cache"
    until [ -S "$base.socket" ]; do sleep 0.01; done
    mkdir -p "$base.fuse"
    setsid nbdfuse "$base.fuse" --unix "$base.socket" </dev/null >>"$POWERLOSS/log" 2>&1 3>&- &
    until [ -e "$base.fuse/nbd" ]; do sleep 0.01; done
    losetup --direct-io=on -f --show "$base.fuse/nbd" >"$base.loop"
}

power_on() {
    local device journal=
    for device in $devices; do attach "$device"; done
    if [ -e "$POWERLOSS/journal" ]; then journal=$(cat "$POWERLOSS/journal.loop"); fi
    if ! [ -e "$POWERLOSS/formatted" ]; then
        if [ -n "$journal" ]; then mke2fs -q -F -b 4096 -O journal_dev "$journal"; fi
        mkfs.ext4 -q -F -b 4096 -E nodiscard ${journal:+-J device="$journal"} "$(cat "$POWERLOSS/disk.loop")"
        : >"$POWERLOSS/formatted"
    fi
    check_file_system "$journal"
    mount -t ext4 -o "noinit_itable${journal:+,journal_path=$journal}" "$(cat "$POWERLOSS/disk.loop")" "$POWERLOSS/mount"
    note_copies_of_several_groups
}

# Does what a boot does. Once ext4 has seen an error, a mount alone no longer frees the files that were open and had no name.
check_file_system() {
    local journal=$1 status=0
    e2fsck -p ${journal:+-j "$journal"} "$(cat "$POWERLOSS/disk.loop")" >"$POWERLOSS/check" 2>&1 || status=$?
    # 1 means that errors were corrected.
    if ((status > 1)); then
        cat "$POWERLOSS/check" >&3
        return 1
    fi
}

# A start that finds several groups in doubt copies them into a segment of version 3.
note_copies_of_several_groups() {
    local segment
    for segment in "$POWERLOSS"/mount/data/{,*/,*/*/}segment-*; do
        [ -e "$segment" ] || continue
        if (($(od -An -j8 -N2 -tu2 "$segment") + 0 == 3)); then echo "$segment" >>"$POWERLOSS/copies"; fi
    done
}

# The journal goes first: without its disk it would go on confirming syncs.
power_off() {
    local device pid
    for device in $devices; do
        pid=$(cat "$POWERLOSS/$device.cache" 2>/dev/null) || continue
        kill -9 "$pid" 2>/dev/null || true
        wait "$pid" 2>/dev/null || true
        rm -f "$POWERLOSS/$device.socket" "$POWERLOSS/$device.cache"
    done
}

# Releases the mounts and the loop devices after a power cut.
detach() {
    local device
    umount -l "$POWERLOSS/mount" 2>/dev/null || true
    for device in $devices; do
        [ -s "$POWERLOSS/$device.loop" ] && losetup -d "$(cat "$POWERLOSS/$device.loop")" 2>/dev/null || true
        rm -f "$POWERLOSS/$device.loop"
        fusermount3 -uz "$POWERLOSS/$device.fuse" 2>/dev/null || true
    done
}

# If a write of its metadata failed too, ext4 turns read-only until the machine restarts.
heal() {
    rm "$POWERLOSS/disk.fails"
    if ! mkdir "$POWERLOSS/mount/probe" || ! rmdir "$POWERLOSS/mount/probe"; then
        echo "the file system has turned read-only, so this cycle has one more power cut" >&3
        power_off && detach && power_on
    fi
}

# The check switches the power through a pipe, so that the disk's processes have a parent that outlives them.
case ${1:-} in
on | off | heal)
    echo "$1" >"$POWERLOSS/ask"
    read -r answer <"$POWERLOSS/answer"
    [ "$answer" = done ]
    exit
    ;;
fail) exec touch "$POWERLOSS/disk.fails" ;;
esac

answer() {
    local what
    while read -r what <"$POWERLOSS/ask"; do
        case $what in
        off) power_off ;;
        on) detach && power_on ;;
        heal) heal ;;
        esac
        echo done >"$POWERLOSS/answer"
    done
}

cycles=${1:-20}
shift $(($# < 1 ? 0 : 1))
write_delay=0ms
if [ "${1:-}" = --slow ]; then write_delay=2ms && shift; fi
for tool in nbdkit nbdfuse fusermount3 losetup mkfs.ext4 e2fsck; do
    command -v "$tool" >/dev/null || { echo "$tool is missing: install nbdkit libnbd-bin fuse3 mount e2fsprogs (Debian)" >&2; exit 1; }
done
if [ "$(id -u)" != 0 ] || [ ! -e /dev/fuse ] || ! losetup -f >/dev/null 2>&1; then
    echo "cannot cut a disk's power: run as root, on a machine with /dev/fuse and a free loop device" >&2
    exit 1
fi

seriatim=${SERIATIM_BIN:-$root/target/release/seriatim}
[ -n "${SERIATIM_BIN:-}" ] || cargo build --release --quiet --manifest-path "$root/Cargo.toml" -p seriatim-cli
POWERLOSS=$(mktemp -d)
export POWERLOSS
mkdir "$POWERLOSS/mount"
mkfifo "$POWERLOSS/ask" "$POWERLOSS/answer"
devices=disk
if [[ " $* " == *" --embedded "* ]]; then
    devices="journal disk"
    truncate -s 128M "$POWERLOSS/journal"
    set -- "$@" --fail-writes
fi
trap 'kill "$answers" 2>/dev/null || true; power_off; detach; rm -rf "$POWERLOSS"' EXIT
truncate -s 4G "$POWERLOSS/disk"
answer 3>&2 2>/dev/null &
answers=$!
"$root/wal/powerloss.sh" on
"$seriatim" check kills --data "$POWERLOSS/mount/data" --power "$root/wal/powerloss.sh" --cycles "$cycles" \
    "$@"
if [ "$write_delay" != 0ms ]; then
    [ -e "$POWERLOSS/copies" ] || { echo "the check is inconclusive: no start found several groups in doubt" >&2; exit 1; }
    echo "$(sort -u "$POWERLOSS/copies" | wc -l) starts found several groups in doubt" >&2
fi
