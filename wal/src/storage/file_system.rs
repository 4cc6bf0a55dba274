//! Properties of the file system under a data directory.

use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};

use crate::storage::LockError;

/// A file with this name in the data directory allows serving it from a network file system.
pub const NETWORK_MARKER: &str = "allow-network-file-system";
/// The file that `seriatim backup restore` leaves in a data directory.
pub const RESTORED_MARK: &str = "restored";

// Magic numbers of statfs(2).
const EXT4: u32 = 0xef53;
const TMPFS: u32 = 0x0102_1994;
const BTRFS: u32 = 0x9123_683e;
const FUSE: u32 = 0x6573_5546;
const NETWORK: [(u32, &str); 12] = [
    (0x6969, "NFS"),
    (0x517b, "SMB"),
    (0xff53_4d42, "CIFS"),
    (0xfe53_4d42, "SMB"),
    (0x00c3_6400, "CephFS"),
    (0x5346_414f, "AFS"),
    (0x6b41_4653, "AFS"),
    (0x7375_7245, "Coda"),
    (0x0bd0_0bd0, "Lustre"),
    (0x4750_4653, "GPFS"),
    (0x0116_1970, "GFS2"),
    (0x7461_636f, "OCFS2"),
];

/// FUSE file systems, by subtype, that several hosts can mount.
const NETWORK_FUSE: [&str; 7] = ["sshfs", "glusterfs", "ceph-fuse", "s3fs", "gcsfuse", "juicefs", "rclone"];

/// The kinds of file system that the log treats differently.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FileSystem {
    /// Overwriting a block never needs space.
    InPlace,
    /// Overwriting may need space: btrfs, XFS after a reflink, ZFS, overlayfs over any of them, and every unknown one.
    MayCopyOnWrite,
    /// Other hosts can mount it, and may not see a lock on a directory.
    Network(&'static str),
}

impl FileSystem {
    /// The file system of `path`, or of its nearest parent if it does not exist yet.
    pub(crate) fn of(path: &Path) -> FileSystem {
        let path = std::path::absolute(path).unwrap_or_default();
        let Some((path, found)) = path.ancestors().find_map(|path| Some((path, rustix::fs::statfs(path).ok()?))) else {
            return FileSystem::MayCopyOnWrite;
        };
        match found.f_type as u32 {
            FUSE => {
                let mounts = std::fs::read("/proc/self/mountinfo").unwrap_or_default();
                FileSystem::of_fuse(&String::from_utf8_lossy(&mounts), path.metadata().map_or(0, |found| found.dev()))
            }
            magic => FileSystem::of_magic(magic),
        }
    }

    fn of_magic(magic: u32) -> FileSystem {
        match NETWORK.iter().find(|(known, _)| *known == magic) {
            Some((_, name)) => FileSystem::Network(name),
            None if matches!(magic, EXT4 | TMPFS) => FileSystem::InPlace,
            None => FileSystem::MayCopyOnWrite,
        }
    }

    fn of_fuse(mountinfo: &str, device: u64) -> FileSystem {
        let device = format!("{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
        let mount = mountinfo.lines().find(|line| line.split(' ').nth(2) == Some(&device));
        let subtype = mount.and_then(|line| line.split_once(" - fuse.")?.1.split(' ').next());
        let name = NETWORK_FUSE.into_iter().find(|name| Some(*name) == subtype);
        name.map_or(FileSystem::MayCopyOnWrite, FileSystem::Network)
    }

    /// Refuses a directory on a network file system unless it holds [`NETWORK_MARKER`]. That file is then locked and returned: unlike
    /// a lock on a directory, one on a regular file reaches the file server, if the mount options allow it.
    pub(crate) fn admit(self, directory: &Path) -> Result<Option<File>, LockError> {
        let FileSystem::Network(name) = self else { return Ok(None) };
        let path = directory.display().to_string();
        let failed = |source| LockError::Io { action: "lock", path: path.clone(), source };
        let marker = match OpenOptions::new().write(true).open(directory.join(NETWORK_MARKER)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let reason = format!(
                    "it is on a network file system ({name}), where servers on two hosts could both write the log: move it to a \
                     local disk, or create the file {NETWORK_MARKER} in it if only one host ever serves it"
                );
                return Err(failed(io::Error::new(io::ErrorKind::Unsupported, reason)));
            }
            opened => opened.map_err(failed)?,
        };
        match marker.try_lock() {
            Err(TryLockError::WouldBlock) => Err(LockError::Held { directory: path }),
            // Without a lock service, rely on the operator's marker.
            Ok(()) | Err(TryLockError::Error(_)) => Ok(Some(marker)),
        }
    }
}

/// Asks btrfs to overwrite this file, which is still empty, in place (`chattr +C`). The log works without it, so errors are ignored.
pub(crate) fn disable_copy_on_write(file: &File) {
    if rustix::fs::fstatfs(file).is_ok_and(|found| found.f_type as u32 == BTRFS) {
        // The attribute excludes compression.
        let _ =
            ioctl_getflags(file).and_then(|flags| ioctl_setflags(file, (flags - IFlags::COMPRESSED) | IFlags::NOCOW));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn network_file_system_is_refused_without_the_marker() {
        let directory = tempfile::tempdir().unwrap();
        let nfs = FileSystem::of_magic(libc::NFS_SUPER_MAGIC as u32);
        let Err(LockError::Io { source, .. }) = nfs.admit(directory.path()) else { panic!("not refused") };
        assert!(source.to_string().contains("(NFS)") && source.to_string().contains(NETWORK_MARKER), "{source}");
        File::create(directory.path().join(NETWORK_MARKER)).unwrap();
        let _first = nfs.admit(directory.path()).unwrap();
        assert!(matches!(nfs.admit(directory.path()), Err(LockError::Held { .. })));
    }

    #[test]
    fn fuse_mounts_are_classified_by_subtype() {
        let mounts = "40 1 0:51 / /a rw shared:1 - fuse.sshfs host: rw\n41 1 0:5 / /b rw - fuse.fuse-overlayfs none rw";
        assert_eq!(FileSystem::of_fuse(mounts, rustix::fs::makedev(0, 51)), FileSystem::Network("sshfs"));
        assert_eq!(FileSystem::of_fuse(mounts, rustix::fs::makedev(0, 5)), FileSystem::MayCopyOnWrite);
    }
}
