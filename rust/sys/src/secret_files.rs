//! Reads files with secrets, and finds out whether other users can read them too.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{Mode, OFlags, StatVfsMountFlags, fcntl_setfl, fstatvfs, open};

/// As in `weft/config/secret_files.py`.
pub const FILE_BYTES_MAX: u64 = 4 << 20;

/// The content of a file, and whether others can read it although that could be changed. `weft/config/secret_files.py` has
/// the same rule: container tools mount keys with mode 0440 or 0444, or read-only, and root may share them with a group.
///
/// # Errors
/// Those of reading, and `FileTooLarge` beyond [`FILE_BYTES_MAX`].
pub fn read(path: &Path) -> io::Result<(Vec<u8>, bool)> {
    // A named pipe without a writer is then empty, instead of blocking. One with a writer is read to its end.
    let file = File::from(open(path, OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK, Mode::empty())?);
    fcntl_setfl(&file, OFlags::empty())?;
    let found = file.metadata()?;
    let allowed = if found.uid() == 0 { 0o040 } else { 0 };
    let is_fixed = found.mode() & 0o222 == 0 || fstatvfs(&file)?.f_flag.contains(StatVfsMountFlags::RDONLY);
    let mut content = Vec::new();
    if file.take(FILE_BYTES_MAX + 1).read_to_end(&mut content)? as u64 > FILE_BYTES_MAX {
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, "it is too large for a secret or settings file"));
    }
    Ok((content, !is_fixed && found.mode() & 0o077 & !allowed != 0))
}

#[cfg(test)]
mod tests {
    use std::fs::{Permissions, set_permissions, write};
    use std::os::unix::fs::PermissionsExt;

    use super::read;

    #[test]
    fn others_must_not_be_able_to_read_a_secret() {
        let path = std::env::temp_dir().join(format!("weft-secret-{}", std::process::id()));
        write(&path, "secret").expect("written");
        for (mode, is_exposed) in [(0o600, false), (0o644, true), (0o444, false), (0o604, true)] {
            set_permissions(&path, Permissions::from_mode(mode)).expect("its owner may");
            assert_eq!(read(&path).expect("readable"), (b"secret".to_vec(), is_exposed), "{mode:o}");
        }
        std::fs::remove_file(&path).expect("removed");
    }

    #[test]
    fn endless_file_is_refused() {
        assert_eq!(read("/dev/zero".as_ref()).unwrap_err().kind(), std::io::ErrorKind::FileTooLarge);
    }
}
