//! A disk whose power can be cut: a real file system on a loop device, backed by a file that this process serves
//! through FUSE.
//!
//! The mounts and devices belong to the run's mount namespace. Start at `Disk::new`.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use fuser::{
    BackgroundSession, Config, Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation,
    INodeNo, LockOwner, MountOption, OpenFlags, ReplyAttr, ReplyData, ReplyEmpty, ReplyEntry, ReplyOpen,
    ReplyWrite, Request, WriteFlags,
};
use tokio::process::Command;

use super::sectors::{SECTOR_SIZE, Sectors};
use crate::network::run;
use crate::sandbox;

/// The size of the disk in bytes. Only written sectors use memory.
const SIZE: u64 = 2 << 30;
/// The only file in the FUSE root directory.
const NAME: &str = "disk";
const FILE: INodeNo = INodeNo(2);
/// How long the kernel may cache entries and attributes.
const ATTRIBUTE_TTL: Duration = Duration::from_secs(86_400);

#[derive(Debug, Default)]
struct DiskState {
    sectors: Sectors,
    is_on: bool,
}

/// The state that is shared by the FUSE server and the code that cuts the power.
#[derive(Debug, Clone, Default)]
struct SharedDisk(Arc<Mutex<DiskState>>);

impl SharedDisk {
    fn lock(&self) -> MutexGuard<'_, DiskState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the disk and returns the sector at `offset`. Fails if the power is off or the offset is not aligned.
    fn lock_at(&self, offset: u64) -> Result<(MutexGuard<'_, DiskState>, u64), Errno> {
        let state = self.lock();
        let sector = SECTOR_SIZE as u64;
        if state.is_on && offset.is_multiple_of(sector) {
            Ok((state, offset / sector))
        } else {
            Err(Errno::EIO)
        }
    }
}

fn attributes(file: INodeNo) -> FileAttr {
    let (kind, perm, size) =
        if file == FILE { (FileType::RegularFile, 0o600, SIZE) } else { (FileType::Directory, 0o700, 0) };
    FileAttr {
        ino: file,
        size,
        blocks: size / SECTOR_SIZE as u64,
        atime: UNIX_EPOCH,
        mtime: UNIX_EPOCH,
        ctime: UNIX_EPOCH,
        crtime: UNIX_EPOCH,
        kind,
        perm,
        nlink: 1,
        uid: 0,
        gid: 0,
        rdev: 0,
        blksize: 4096,
        flags: 0,
    }
}

impl Filesystem for SharedDisk {
    fn lookup(&self, _: &Request, _: INodeNo, name: &OsStr, reply: ReplyEntry) {
        if name == NAME {
            reply.entry(&ATTRIBUTE_TTL, &attributes(FILE), Generation(0));
        } else {
            reply.error(Errno::ENOENT);
        }
    }

    fn getattr(&self, _: &Request, file: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        reply.attr(&ATTRIBUTE_TTL, &attributes(file));
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        // Bypass the page cache, because cached data would survive a power cut.
        reply.opened(FileHandle(0), FopenFlags::FOPEN_DIRECT_IO);
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let len = u64::from(size).min(SIZE.saturating_sub(offset));
        match self.lock_at(offset) {
            Ok((state, first)) => reply.data(&state.sectors.read(first, usize::try_from(len).unwrap_or(0))),
            Err(error) => reply.error(error),
        }
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        match self.lock_at(offset) {
            Ok((mut state, first)) if data.len().is_multiple_of(SECTOR_SIZE) => {
                state.sectors.write(first, data);
                reply.written(u32::try_from(data.len()).unwrap_or(u32::MAX));
            }
            Ok(_) => reply.error(Errno::EINVAL),
            Err(error) => reply.error(error),
        }
    }

    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        match self.lock_at(0) {
            Ok((mut state, _)) => {
                state.sectors.flush();
                reply.ok();
            }
            Err(error) => reply.error(error),
        }
    }

    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        // This is called on close, which does not guarantee durability.
        reply.ok();
    }
}

/// Describes what this host lacks for an emulated disk, if anything.
///
/// # Errors
/// A device cannot be opened for another reason than that it is missing or forbidden.
pub(crate) fn missing_prerequisite() -> Result<Option<String>> {
    if sandbox::is_unprivileged() {
        return Ok(Some("only root can mount the emulated disk".to_owned()));
    }
    for device in ["/dev/fuse", "/dev/loop-control"] {
        match File::options().read(true).write(true).open(device) {
            Ok(_) => {}
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => {
                return Ok(Some(format!("{device} is not available: {error}")));
            }
            Err(error) => return Err(error).with_context(|| format!("failed to open {device}")),
        }
    }
    Ok(sandbox::missing_program(&["losetup", "mkfs.ext4", "umount"]))
}

/// The disk, and the mount point of its file system while it has power.
#[derive(Debug)]
pub(crate) struct Disk {
    shared: SharedDisk,
    file: PathBuf,
    mounted: PathBuf,
    _session: BackgroundSession,
}

impl Disk {
    /// Creates a disk with an empty file system, which is not mounted yet.
    ///
    /// # Errors
    /// The disk cannot be served or formatted.
    pub(crate) async fn new(dir: &Path, mounted: &Path) -> Result<Self> {
        let fuse_dir = dir.join("served");
        for dir in [&fuse_dir, mounted] {
            fs::create_dir_all(dir).with_context(|| format!("failed to create {}", dir.display()))?;
        }
        let shared = SharedDisk::default();
        let mut config = Config::default();
        config.mount_options = vec![MountOption::FSName("zwerm-power".to_owned())];
        let session = fuser::spawn_mount(shared.clone(), &fuse_dir, &config)
            .context("failed to mount the FUSE file system")?;
        let file = fuse_dir.join(NAME);
        let mounted = mounted.to_owned();
        let disk = Self { shared, file, mounted, _session: session };
        let device = disk.attach().await?;
        let formatted = run("mkfs.ext4", "-q -E lazy_itable_init=1,nodiscard", &[&device]).await;
        detach(&device).await?;
        formatted.map(|()| disk)
    }

    async fn attach(&self) -> Result<String> {
        self.shared.lock().is_on = true;
        let mut command = Command::new("losetup");
        command.args(["--find", "--show"]).arg(&self.file).stdin(Stdio::null());
        let output = command.output().await.context("failed to run losetup")?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "losetup: {}", stderr.trim());
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    /// Powers the disk on and mounts its file system.
    ///
    /// # Errors
    /// The file system cannot be mounted.
    pub(crate) async fn switch_on(&self) -> Result<()> {
        let device = self.attach().await?;
        let mounted = run("mount", "-t ext4", &[&device, self.mounted()?]).await;
        // The device is released when it is unmounted, even if this process is killed.
        detach(&device).await?;
        mounted
    }

    fn mounted(&self) -> Result<&str> {
        self.mounted.to_str().context("the directory path is not valid UTF-8")
    }

    /// Cuts the power and returns the number of lost sectors.
    pub(crate) fn cut(&self, is_lost: impl FnMut() -> bool) -> usize {
        let mut state = self.shared.lock();
        state.is_on = false;
        state.sectors.cut(is_lost)
    }

    /// Unmounts the file system.
    ///
    /// # Errors
    /// The file system is still in use.
    pub(crate) async fn unmount(&self) -> Result<()> {
        run("umount", "", &[self.mounted()?]).await
    }
}

async fn detach(device: &str) -> Result<()> {
    run("losetup", "--detach", &[device]).await
}
