//! Lets other hosts reach a server that listens only on loopback.

use std::io;
use std::net::SocketAddr;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};

pub(super) async fn expose(listener: TcpListener, server: SocketAddr) {
    loop {
        match listener.accept().await {
            Ok((caller, _)) => drop(tokio::spawn(forward(caller, server))),
            Err(_) => tokio::time::sleep(super::POLL_INTERVAL).await,
        }
    }
}

async fn forward(mut caller: TcpStream, server: SocketAddr) -> io::Result<()> {
    let mut server = TcpStream::connect(server).await?;
    caller.set_nodelay(true)?;
    server.set_nodelay(true)?;
    copy_bidirectional(&mut caller, &mut server).await.map(drop)
}
