//! Damages the files of a data directory as a bad disk, or a careless restore, would.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};

const PAGE: u64 = 4_096;

/// A small seeded generator (splitmix64), so that a failing run can be repeated.
pub(super) struct Rng(pub(super) u64);

impl Rng {
    pub(super) fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % bound.max(1)
    }

    pub(super) fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize].clone()
    }
}

/// A kind of damage to a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    Flip,
    Zero,
    Truncate,
    Delete,
    RollBack,
}

/// The files below a directory, relative to it. The copy from an earlier rebuild and the ballast are not used by the node.
pub(super) fn files(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    let mut pending = vec![PathBuf::new()];
    while let Some(subdir) = pending.pop() {
        for entry in fs::read_dir(dir.join(&subdir))? {
            let entry = entry?;
            let path = subdir.join(entry.file_name());
            if path == Path::new("damaged") || path == Path::new("ballast") {
                continue;
            }
            if entry.file_type()?.is_dir() { pending.push(path) } else { found.push(path) }
        }
    }
    found.sort();
    Ok(found)
}

/// Copies the files of a data directory. One that the node deletes meanwhile is left out.
pub(super) fn copy(from: &Path, to: &Path) -> Result<()> {
    for file in files(from)? {
        fs::create_dir_all(to.join(file.parent().unwrap_or(Path::new(""))))?;
        let copied = fs::copy(from.join(&file), to.join(&file));
        ensure!(copied.is_ok() || !from.join(&file).exists(), "copying {}: {copied:?}", file.display());
    }
    Ok(())
}

pub(super) fn flip(path: &Path, at: u64) -> Result<()> {
    let file = File::options().read(true).write(true).open(path)?;
    let mut byte = [0];
    file.read_at(&mut byte, at)?;
    Ok(file.write_all_at(&[byte[0] ^ (1 << (at % 8))], at)?)
}

/// Damages a file, and returns the offset. `older` is an earlier version of it.
pub(super) fn harm(path: &Path, harm: Fault, older: &Path, rng: &mut Rng) -> Result<u64> {
    // The node may have deleted it since it was chosen.
    let Ok(bytes) = fs::read(path) else { return Ok(0) };
    // Zeros hold nothing, and sled's file is mostly zeros.
    let pages = (0..).step_by(PAGE as usize).zip(bytes.chunks(PAGE as usize));
    let used =
        pages.filter_map(|(start, page)| Some((start, page.iter().rposition(|byte| *byte != 0)? as u64)));
    let used: Vec<(u64, u64)> = used.collect();
    let (start, last) = if used.is_empty() { (0, 0) } else { rng.pick(&used) };
    let at = start + rng.below(last + 1);
    let file = File::options().write(true).open(path)?;
    match harm {
        Fault::Flip => flip(path, at)?,
        Fault::Zero => file.write_all_at(&vec![0; PAGE.min(bytes.len() as u64 - start) as usize], start)?,
        Fault::Truncate => file.set_len(at)?,
        Fault::Delete => fs::remove_file(path)?,
        Fault::RollBack => fs::write(path, fs::read(older).unwrap_or_default())?,
    }
    Ok(at)
}
