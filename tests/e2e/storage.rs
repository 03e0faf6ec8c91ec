//! Backups, damaged and full disks, and recovery.

mod backup;
mod damage;
mod disk_space;
mod recover;
mod rereplication;
