//! Backups, damaged and full disks, and recovery.

mod backup;
mod damage;
mod disk_space;
mod faulty_disk;
mod probes;
mod recover;
mod rereplication;
mod shutdown;
