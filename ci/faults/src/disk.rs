//! An ext4 image that can lose its power.
//!
//! The image holds only what the file system has written to its loop device. A copy that is made while the image is
//! mounted therefore lacks the page cache, as a disk does after a power cut.

use crate::shell;
use anyhow::{Result, bail};
use std::fs;

/// The run fails if the kernel writes to an image during this many copies in a row.
const MAX_COPIES: u32 = 20;

pub(crate) struct Disk {
    image: String,
    pub(crate) mount_point: String,
}

impl Disk {
    pub(crate) fn create(node: usize) -> Result<Self> {
        let mount_point = format!("/run/node-{node}");
        let disk = Self { image: format!("{mount_point}.img"), mount_point };
        fs::create_dir(&disk.mount_point)?;
        shell::run(&format!("mkfs.ext4 -q -b 4096 -J size=8 {} 1G", disk.image))?;
        disk.mount()?;
        Ok(disk)
    }

    /// Discards what has not reached the device. No process may have a file open.
    pub(crate) fn cut_power(&self) -> Result<()> {
        let Self { image, mount_point } = self;
        let copy = format!("{image}.copy");
        for _ in 0..MAX_COPIES {
            let modified = fs::metadata(image)?.modified()?;
            shell::run(&format!("cp --sparse=always {image} {copy}"))?;
            // A copy that overlaps a writeback could have a state that the device never had.
            if fs::metadata(image)?.modified()? == modified {
                shell::run(&format!("umount {mount_point}"))?;
                fs::rename(copy, image)?;
                return self.mount();
            }
        }
        bail!("{image} changed during each of {MAX_COPIES} copies")
    }

    /// Mounts the image without the periodic commits and the flushes at renames that would hide a missing fsync.
    fn mount(&self) -> Result<()> {
        let options = "loop,commit=600,noauto_da_alloc,noinit_itable";
        shell::run(&format!("mount -t ext4 -o {options} {} {}", self.image, self.mount_point))
    }
}
