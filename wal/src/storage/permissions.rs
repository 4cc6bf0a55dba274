//! File modes. The log holds labels and the values of atomic batches, so only its owner may read it.
//!
//! Files and directories are created with their final mode, which the umask can only narrow. Changing a mode afterwards is best
//! effort: some file systems have no modes, and a process may write to files that it does not own. Neither may prevent a start.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::Path;

use super::file_system::NETWORK_MARKER;

const FILE_MODE: u32 = 0o600;
const DIRECTORY_MODE: u32 = 0o700;
const GROUP_AND_OTHERS: u32 = 0o077;
/// Marks a directory that users share, such as `/tmp`.
const STICKY: u32 = 0o1000;

/// Creates or replaces a file, with mode 0600 whatever the umask. Root gives it to the directory's owner, who could otherwise
/// no longer start the server after one `sudo seriatim …`.
///
/// # Errors
/// If the file cannot be opened for reading and writing.
pub fn create_private_file(path: &Path) -> io::Result<File> {
    // Always a new file: the owner of an existing one, or of a link's target, must not change.
    let _ = fs::remove_file(path);
    let file = File::options().read(true).write(true).create_new(true).mode(FILE_MODE).open(path)?;
    let _ = file.set_permissions(Permissions::from_mode(FILE_MODE));
    let directory = fs::metadata(path.with_file_name("."))?;
    if file.metadata()?.uid() == 0 && directory.uid() != 0 && directory.mode() & STICKY == 0 {
        let _ = fchown(&file, Some(directory.uid()), Some(directory.gid()));
    }
    Ok(file)
}

/// Creates a directory and its missing parents with mode 0700, or restricts an existing empty one.
///
/// A directory with content keeps its mode: other users may need a socket or a ports file in it.
pub(crate) fn create_private_directory(path: &Path) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let missing: Vec<&Path> = path.ancestors().take_while(|path| !path.is_dir()).collect();
    for directory in missing.into_iter().rev() {
        match DirBuilder::new().mode(DIRECTORY_MODE).create(directory) {
            Ok(()) => drop(fs::set_permissions(directory, Permissions::from_mode(DIRECTORY_MODE))),
            Err(_) if directory.is_dir() => {}
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists && directory != path => {
                return Err(io::Error::from_raw_os_error(libc::ENOTDIR));
            }
            Err(error) => return Err(error),
        }
    }
    let is_no_content =
        |entry: fs::DirEntry| ["lost+found", NETWORK_MARKER].iter().any(|name| entry.file_name() == *name);
    if fs::read_dir(&path).is_ok_and(|mut entries| entries.all(|entry| entry.is_ok_and(is_no_content))) {
        restrict(&path.canonicalize()?);
    }
    Ok(())
}

/// Removes the permissions of the group and of others. Leaves symbolic links and shared directories alone.
pub(crate) fn restrict(path: &Path) {
    let Ok(found) = path.symlink_metadata() else { return };
    if !found.is_symlink() && found.mode() & GROUP_AND_OTHERS != 0 && found.mode() & STICKY == 0 {
        let _ = fs::set_permissions(path, Permissions::from_mode(found.mode() & !GROUP_AND_OTHERS));
    }
}
