//! Backups, damaged and full disks, and recovery.

pub(crate) mod backup;
mod damage;
mod disk_space;
mod recover;
mod rereplication;
