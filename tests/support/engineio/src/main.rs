//! An Engine.IO echo server at `/engine.io/`, as required by the protocol's own test suites.
//!
//! ```text
//! cargo run -p zwerm-engineio-echo --bin engineio -- 127.0.0.1:3000
//! ```
//!
//! An optional second argument sets the ping timeout in milliseconds (200 by default). A third argument of `4` rejects
//! clients of revision 3.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use tokio::net::TcpListener;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use zwerm_gateway_socketio::{AppFactory, Application, EngineIo, EngineIoConfig, HandshakeInfo, Hub};
use zwerm_socketio::engine::{CloseReason, Data, Engine};
use zwerm_transport::Peer;

/// An application that echoes every message.
struct Echo;

impl Application for Echo {
    type Wakeup = ();

    fn receive(&mut self, message: Data, engine: &mut Engine, _: Instant) {
        engine.send(message);
    }

    fn is_busy(&self) -> bool {
        false
    }

    fn turn(&mut self, _: &mut Engine, _: Instant) {}

    async fn wait(&mut self) {
        pending().await
    }

    fn handle_wakeup(&mut self, (): (), _: &mut Engine, _: Instant) {}

    fn deadline(&self) -> Option<Instant> {
        None
    }

    async fn leave(self, _: CloseReason) {}
}

struct EchoFactory;

impl AppFactory for EchoFactory {
    type Application = Echo;

    fn create(&self, _: HandshakeInfo) -> Echo {
        Echo
    }
}

/// Accepts connections until an error occurs.
async fn serve(listener: TcpListener, timeout: Duration, revision_3: bool) -> std::io::Result<()> {
    let config = EngineIoConfig {
        memory: Default::default(),
        path: "/engine.io/".to_owned(),
        interval: Duration::from_millis(300),
        timeout,
        revision_3,
        max_payload: 1_000_000,
        origins: vec!["*".to_owned()],
        max_connections: 1_000,
        client: None,
    };
    let hub = Hub::new(0, config, None, CancellationToken::new());
    let server = Arc::new(EngineIo::new(Arc::new(hub), EchoFactory));
    loop {
        let (stream, address) = listener.accept().await?;
        stream.set_nodelay(true)?;
        let served = Arc::clone(&server).serve(
            Box::new(stream),
            BytesMut::new(),
            Peer::from(address),
            CancellationToken::new(),
        );
        tokio::spawn(served);
    }
}

#[tokio::main]
async fn main() -> std::io::Result<()> {
    let address = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:3000".to_owned());
    let listener = TcpListener::bind(&address).await?;
    println!("Engine.IO at http://{}/engine.io/", listener.local_addr()?);
    let timeout = std::env::args().nth(2).and_then(|milliseconds| milliseconds.parse().ok()).unwrap_or(200);
    let revision_3 = std::env::args().nth(3).as_deref() != Some("4");
    serve(listener, Duration::from_millis(timeout), revision_3).await
}
