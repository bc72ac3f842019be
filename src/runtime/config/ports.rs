//! Finds free ports on 127.0.0.1.
//!
//! Ports are allocated in blocks. A process listens on the first port of each of its blocks until
//! it ends. So no other process with this allocator uses the rest of the block.

use quorate_core::sync::Mutex;
use socket2::{Domain, Socket, Type};
use std::net::{SocketAddr, TcpListener};

/// First port of the first block. All blocks are below the ports that systems assign by themselves.
/// So the ports of a stopped replica stay free.
const FIRST_PORT: u16 = 12_000;

/// Number of ports in a block.
const BLOCK_SIZE: u16 = 64;

/// Number of blocks.
const BLOCKS: u16 = 300;

/// Maximum ports tried in one call.
const MAX_ATTEMPTS: usize = BLOCK_SIZE as usize * BLOCKS as usize;

/// Finds pairs of free ports; fewer than asked for, if there are too few.
pub fn free(pairs: usize) -> Vec<(u16, u16)> {
    static BLOCKS_OF_PROCESS: Mutex<Blocks> = Mutex::new(Blocks::none());
    let mut blocks = BLOCKS_OF_PROCESS.lock();
    let candidates = (0..MAX_ATTEMPTS).map_while(|_| blocks.next());
    let ports: Vec<u16> = candidates.filter(|port| bind(*port).is_ok()).take(2 * pairs).collect();
    ports.chunks_exact(2).map(|pair| (pair[0], pair[1])).collect()
}

/// Tries a port without listening on it. A child that another thread is starting holds copies of
/// all sockets until its `exec`, and the copy of a listener would keep the caller from using the
/// port.
fn bind(port: u16) -> std::io::Result<Socket> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    socket.bind(&SocketAddr::from(([127, 0, 0, 1], port)).into())?;
    Ok(socket)
}

/// The blocks of one process.
struct Blocks {
    /// First port of each block, with the listener that keeps other processes out.
    guards: Vec<(u16, TcpListener)>,
    /// Number of ports handed out, from the first block on.
    used: usize,
}

impl Blocks {
    const fn none() -> Blocks {
        Blocks { guards: Vec::new(), used: 0 }
    }

    /// The next port. Starts again at the first one when no block is left.
    fn next(&mut self) -> Option<u16> {
        let in_block = usize::from(BLOCK_SIZE - 1);
        if self.used == self.guards.len() * in_block {
            match claim_block() {
                Some(guard) => self.guards.push(guard),
                None => self.used = 0,
            }
        }
        let (first, _) = self.guards.get(self.used / in_block)?;
        let port = (first + 1..first + BLOCK_SIZE).nth(self.used % in_block);
        self.used += 1;
        port
    }
}

/// Claims a free block. Each process starts its search at another block.
fn claim_block() -> Option<(u16, TcpListener)> {
    let begin = std::process::id() % u32::from(BLOCKS);
    let begin = u16::try_from(begin).unwrap_or(0);
    let blocks = (begin..BLOCKS).chain(0..begin).map(|block| FIRST_PORT + block * BLOCK_SIZE);
    blocks
        .into_iter()
        .find_map(|first| Some((first, TcpListener::bind(("127.0.0.1", first)).ok()?)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    #[cfg(target_os = "linux")]
    fn inherited_probe_does_not_block_its_port() {
        let (port, _) = free(1)[0];
        let _inherited = bind(port).expect("a free port");
        let _server = TcpListener::bind(("127.0.0.1", port)).expect("a free port");
        assert!(bind(port).is_err());
    }

    #[test]
    fn two_processes_get_different_ports() {
        let mut first = Blocks::none();
        let mut second = Blocks::none();
        let mut ports = BTreeSet::new();
        for _ in 0..3 * BLOCK_SIZE {
            assert!(ports.insert(first.next().expect("a port")));
            assert!(ports.insert(second.next().expect("a port")));
        }
    }
}
