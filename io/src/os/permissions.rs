//! Copies the owner, group, mode and POSIX ACL from one file to another.
//!
//! Invariant: apart from the user of this process, no user gets more access to the destination file than to the source
//! file. If a file has an ACL, the group bits of its mode are the ACL's mask, so the mode must never be copied without
//! the ACL.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::Path;

use rustix::fs::{Mode, OFlags};

const OWNER_BITS: u32 = 0o700;

pub(super) fn copy_permissions(from: &Path, to: &Path) -> io::Result<()> {
    // Other users may have write access to the directory, so open `to` only once and do not follow symlinks.
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = fs::File::from(rustix::fs::open(to, flags, Mode::empty())?);
    let old = fs::metadata(from)?;
    // Only root may change a file's owner, so fall back to changing just the group.
    let has_group = fchown(&file, Some(old.uid()), Some(old.gid())).is_ok()
        || fchown(&file, None, Some(old.gid())).is_ok()
        || file.metadata()?.gid() == old.gid();
    let allowed = match acl::copy(from, &old, &file)? {
        AclOutcome::Acl => return Ok(()),
        AclOutcome::Refused => OWNER_BITS,
        AclOutcome::NoAcl if has_group => 0o777,
        // The group could not be preserved, so clear the group bits. Members of the old group now fall under "other",
        // so limit those bits to the old group's permissions.
        AclOutcome::NoAcl => OWNER_BITS | ((old.mode() >> 3) & 0o7),
    };
    let mode = old.mode() & allowed;
    if mode == file.metadata()?.mode() & 0o777 {
        return Ok(());
    }
    file.set_permissions(fs::Permissions::from_mode(mode))
}

#[cfg_attr(not(target_os = "linux"), expect(dead_code, reason = "only Linux has POSIX ACLs"))]
enum AclOutcome {
    /// The ACL was copied, which also set the file's mode.
    Acl,
    /// The source file has no ACL, and neither does the destination.
    NoAcl,
    /// The system does not accept the ACL, for example because it names a user that this container does not map.
    Refused,
}

#[cfg(not(target_os = "linux"))]
mod acl {
    use super::{AclOutcome, Path, fs, io};

    pub(super) fn copy(_: &Path, _: &fs::Metadata, _: &fs::File) -> io::Result<AclOutcome> {
        Ok(AclOutcome::NoAcl)
    }
}

/// Linux stores an ACL in an extended attribute, in little-endian order:
///
/// | Offset | Size | Field |
/// |---|---|---|
/// | 0 | 4 | version, which is 2 |
/// | 4 + 8n | 2 | tag of entry n; entries are sorted by tag and id |
/// | 6 + 8n | 2 | its permissions |
/// | 8 + 8n | 4 | its user or group id |
#[cfg(target_os = "linux")]
mod acl {
    use std::collections::BTreeMap;

    use rustix::fs::{XattrFlags, fremovexattr, fsetxattr, getxattr};
    use rustix::io::Errno;

    use super::{AclOutcome, MetadataExt, Path, fs, io};

    const ATTRIBUTE: &str = "system.posix_acl_access";
    const VERSION: [u8; 4] = 2_u32.to_le_bytes();
    /// The kernel's limit for the value of an extended attribute.
    const MAX_BYTES: usize = 64 << 10;

    const NAMED_USER: u16 = 0x02;
    const NAMED_GROUP: u16 = 0x08;
    const OWNER: Key = (0x01, u32::MAX);
    const OWNING_GROUP: Key = (0x04, u32::MAX);
    const MASK: Key = (0x10, u32::MAX);

    /// The key of an ACL entry: its type tag, and its user or group id.
    type Key = (u16, u32);
    type Entries = BTreeMap<Key, u16>;

    pub(super) fn copy(from: &Path, old: &fs::Metadata, to: &fs::File) -> io::Result<AclOutcome> {
        let mut bytes = vec![0; MAX_BYTES];
        match getxattr(from, ATTRIBUTE, bytes.as_mut_slice()) {
            Ok(len) => bytes.truncate(len),
            Err(Errno::NOTSUP | Errno::NOSYS) => return Ok(AclOutcome::NoAcl),
            Err(Errno::NODATA) => return remove_inherited(to),
            Err(errno) => return Err(errno.into()),
        }
        let Some(mut entries) = decode(&bytes) else { return Ok(AclOutcome::Refused) };
        add_former_owners(&mut entries, old, &to.metadata()?);
        match fsetxattr(to, ATTRIBUTE, &encode(&entries), XattrFlags::empty()) {
            Ok(()) => Ok(AclOutcome::Acl),
            Err(Errno::INVAL | Errno::NOTSUP) => {
                tracing::warn!(target: "sierradb", "failed to copy the POSIX ACL of {}, so only the owner has access; set it again with setfacl", from.display());
                Ok(AclOutcome::Refused)
            }
            Err(errno) => Err(errno.into()),
        }
    }

    /// Removes the ACL that a new file inherits from its directory. Otherwise, setting the mode's group bits would
    /// grant access to the users and groups in that ACL.
    fn remove_inherited(file: &fs::File) -> io::Result<AclOutcome> {
        match fremovexattr(file, ATTRIBUTE) {
            Ok(()) | Err(Errno::NODATA | Errno::NOTSUP) => Ok(AclOutcome::NoAcl),
            Err(errno) => Err(errno.into()),
        }
    }

    /// If the file's owner or group could not be preserved, adds a named ACL entry so that the former owner or group
    /// keeps its access.
    fn add_former_owners(entries: &mut Entries, old: &fs::Metadata, new: &fs::Metadata) {
        if old.gid() != new.gid() {
            let had = entries.insert(OWNING_GROUP, 0).unwrap_or(0);
            *entries.entry((NAMED_GROUP, old.gid())).or_default() |= had;
        }
        if old.uid() == new.uid() || old.uid() == 0 {
            return;
        }
        // The ACL mask must be widened for the former owner. Apply the old mask to the existing entries first, so that
        // they gain no permissions.
        let [had, mask] = [OWNER, MASK].map(|key| entries.get(&key).copied().unwrap_or(0));
        let masked = entries.iter_mut().filter(|(key, _)| **key > OWNER && **key < MASK);
        masked.for_each(|(_, permissions)| *permissions &= mask);
        entries.extend([((NAMED_USER, old.uid()), had), (MASK, mask | had)]);
    }

    fn decode(bytes: &[u8]) -> Option<Entries> {
        let (entries, []) = bytes.strip_prefix(&VERSION)?.as_chunks() else { return None };
        let entry = |&[t0, t1, p0, p1, id @ ..]: &[u8; 8]| {
            ((u16::from_le_bytes([t0, t1]), u32::from_le_bytes(id)), u16::from_le_bytes([p0, p1]))
        };
        // In a container, the ACL entries of all unmapped users have the same id, so the map keeps only one of them.
        // That is harmless, because the kernel refuses to set an ACL with this id anyway.
        Some(entries.iter().map(entry).collect())
    }

    fn encode(entries: &Entries) -> Vec<u8> {
        let mut bytes = VERSION.to_vec();
        for ((tag, id), permissions) in entries {
            bytes.extend(tag.to_le_bytes());
            bytes.extend(permissions.to_le_bytes());
            bytes.extend(id.to_le_bytes());
        }
        bytes
    }
}
