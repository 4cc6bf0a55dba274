#!/usr/bin/env bash
# Full-disk test on real file systems: [FILE_SYSTEMS="..."] wal/diskfull.sh [CYCLES [OPTION OF CHECK KILLS...]]
#
# Creates a small file system of each kind. Each cycle puts a server under load, fills the disk until the server refuses work,
# frees the space until commits resume, fills the disk again, kills the server, and starts it four times with no free space.
# With xfs-reflink and btrfs-snapshot the log shares its blocks with a copy, so even overwriting needs space.
# With --embedded a program with an embedded database takes the server's place, and must read all its rows while the disk is full.
#
# Needs root, a loop device and each mkfs; exits with 1 at a file system that it cannot create. Removes its files and mounts on exit.
# Set SERIATIM_BIN to use an existing binary.
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)

cycles=${1:-50}
shift $(($# < 1 ? 0 : 1))
if [ "$(id -u)" != 0 ] || ! losetup -f >/dev/null 2>&1; then
    echo "cannot create file systems: run as root, on a machine with a free loop device" >&2
    exit 1
fi

seriatim=${SERIATIM_BIN:-$root/target/release/seriatim}
[ -n "${SERIATIM_BIN:-}" ] || cargo build --release --quiet --manifest-path "$root/Cargo.toml" -p seriatim-cli
directory=$(mktemp -d)
size=1G memory_size=512m
if [[ " $* " == *" --embedded "* ]]; then size=4G memory_size=4g; fi
mount=$directory/mount under=$directory/under
mkdir "$mount" "$under"

unmount() {
    umount -l "$mount" "$under" 2>/dev/null || true
    rm -f "$directory/disk" "$directory/snapshot"
}
trap 'unmount; rm -rf "$directory"' EXIT

# on_loop PLACE TYPE [OPTION OF MKFS...]
on_loop() {
    truncate -s "$size" "$directory/disk" && "mkfs.$2" -q "${@:3}" "$directory/disk" >/dev/null && mount -o loop "$directory/disk" "$1"
}

# snapshot_with SCRIPT: it runs in the root of the file system.
snapshot_with() {
    printf '#!/usr/bin/env bash\ncd %q || exit\n%s\n' "$mount" "$1" >"$directory/snapshot" && chmod +x "$directory/snapshot"
}

make_file_system() {
    case $1 in
    # Reserve no blocks for root, so that the disk can fill completely.
    ext4) on_loop "$mount" ext4 -F -m 0 ;;
    xfs | btrfs) on_loop "$mount" "$1" ;;
    tmpfs) mount -t tmpfs -o size="$memory_size" tmpfs "$mount" ;;
    overlayfs)
        on_loop "$under" ext4 -F -m 0 && mkdir "$under"/{lower,upper,work} &&
            mount -t overlay -o "lowerdir=$under/lower,upperdir=$under/upper,workdir=$under/work" overlay "$mount"
        ;;
    xfs-reflink)
        # A segment may be recycled while it is copied.
        on_loop "$mount" xfs -m reflink=1 && snapshot_with 'rm -rf copy; mkdir copy
            for file in data/{,log/}segment-*[0-9]; do cp --reflink=always "$file" copy || [ ! -e "$file" ] || exit; done'
        ;;
    btrfs-snapshot)
        on_loop "$mount" btrfs && snapshot_with 'rm -rf copy; btrfs -q subvolume snapshot . copy && sync -f .'
        ;;
    *) echo "unknown file system: $1" >&2 && exit 2 ;;
    esac
}

for kind in ${FILE_SYSTEMS:-ext4 xfs xfs-reflink btrfs btrfs-snapshot overlayfs tmpfs}; do
    if ! make_file_system "$kind"; then
        echo "cannot create or mount $kind: install its mkfs and its kernel module, or leave it out of FILE_SYSTEMS" >&2
        exit 1
    fi
    echo "$kind:" >&2
    snapshot=()
    [ ! -e "$directory/snapshot" ] || snapshot=(--snapshot "$directory/snapshot")
    "$seriatim" check kills --data "$mount/data" --fill "${snapshot[@]}" --cycles "$cycles" "$@"
    unmount
done
