//! Reserves ports that no other test uses.
//!
//! A reservation is a UDP socket on the first of the TCP ports. It works across processes and users, and is released
//! when the process exits. Start at [`PortBlock::reserve`].

use std::io::ErrorKind;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};

use anyhow::{Context, Result, bail};

/// The first port. The range lies below the kernel's ephemeral ports, so that a restarted node finds its ports still
/// free.
const FIRST_PORT: u16 = 20_000;
const END_PORT: u16 = 30_000;
/// The number of ports in a block, which is enough for 13 nodes with six ports each.
const BLOCK_SIZE: u16 = 80;

/// Eighty loopback ports, which are reserved until this is dropped.
#[derive(Debug)]
pub struct PortBlock {
    first: u16,
    _lock: UdpSocket,
}

impl PortBlock {
    /// Reserves the first block that is not locked and whose ports are all free.
    ///
    /// # Errors
    /// Fails if there is no such block.
    pub fn reserve() -> Result<Self> {
        for first in (FIRST_PORT..END_PORT).step_by(usize::from(BLOCK_SIZE)) {
            match UdpSocket::bind((Ipv4Addr::LOCALHOST, first)) {
                Ok(lock) if (first..first + BLOCK_SIZE).all(is_free) => {
                    return Ok(Self { first, _lock: lock });
                }
                Err(error) if error.kind() != ErrorKind::AddrInUse => {
                    return Err(error).context("locking a block of ports");
                }
                _ => {}
            }
        }
        bail!("no {BLOCK_SIZE} consecutive free ports between {FIRST_PORT} and {END_PORT}")
    }

    /// Returns the port at `index` in the block.
    ///
    /// # Panics
    /// Panics if `index` is out of range.
    #[must_use]
    pub fn port(&self, index: u16) -> u16 {
        assert!(index < BLOCK_SIZE, "a block has {BLOCK_SIZE} ports");
        self.first + index
    }
}

fn is_free(port: u16) -> bool {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_blocks_share_no_port() {
        let one = PortBlock::reserve().unwrap();
        let two = PortBlock::reserve().unwrap();
        assert!(one.port(0).abs_diff(two.port(0)) >= BLOCK_SIZE);
    }

    #[test]
    fn a_block_with_a_port_in_use_is_skipped() {
        let probe = PortBlock::reserve().unwrap();
        let taken = TcpListener::bind((Ipv4Addr::LOCALHOST, probe.port(3))).unwrap();
        let first = probe.port(0);
        drop(probe);
        assert_ne!(PortBlock::reserve().unwrap().port(0), first);
        drop(taken);
    }
}
