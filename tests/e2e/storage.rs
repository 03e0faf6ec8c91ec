//! Backups, damaged and full disks, and recovery.

mod backup;
mod damage;
mod disk_space;
mod probes;
mod recover;
mod rereplication;
