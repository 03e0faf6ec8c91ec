//! The TLS layer, which wraps another link with rustls.
//!
//! Start at [`Tls::accept`].

use std::fmt;
use std::future::poll_fn;
use std::io::{self, BufRead as _, IoSlice, Write as _};
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Buf as _, BytesMut};
use rustls::pki_types::CertificateDer;
use rustls::{HandshakeKind, IoState, ServerConfig, ServerConnection};
use thiserror::Error;
use tokio::sync::OwnedSemaphorePermit;

use crate::handshake_threads::HandshakeThreads;
use crate::link::{Link, LinkWriter, ReadState};
use crate::revocation::CrlRejection;
use crate::{buffers, client_hello};

/// A TLS connection over another link.
pub struct Tls<L> {
    link: L,
    /// Boxed because the handshake moves it between threads.
    connection: Box<ServerConnection>,
    /// Ciphertext that rustls has not consumed yet. It holds no memory while empty.
    incoming: BytesMut,
    read_state: ReadState,
    /// Whether the peer has closed its side.
    ended: bool,
    /// Whether bytes have arrived since [`Link::take_activity`] was last called.
    is_active: bool,
}

impl<L> fmt::Debug for Tls<L> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls").field("ended", &self.ended).finish_non_exhaustive()
    }
}

/// The reason why a TLS connection failed.
#[derive(Debug, Error)]
pub enum TlsError {
    /// The underlying link failed.
    #[error(transparent)]
    Link(#[from] io::Error),
    /// The peer violated the protocol, or does not meet our requirements.
    #[error(transparent)]
    Tls(#[from] rustls::Error),
    /// The revocation lists reject the client's certificate.
    #[error(transparent)]
    Crl(Box<CrlRejection>),
    /// The node has no memory for the messages of the handshake.
    #[error("this node has no memory for more TLS handshakes (limits.memory)")]
    OutOfMemory,
}

impl TlsError {
    /// Returns whether the client's certificate was missing, invalid or revoked.
    #[must_use]
    pub fn is_client_certificate(&self) -> bool {
        matches!(
            self,
            Self::Tls(rustls::Error::NoCertificatesPresented | rustls::Error::InvalidCertificate(_))
                | Self::Crl(_)
        )
    }
}

impl From<TlsError> for io::Error {
    fn from(failure: TlsError) -> Self {
        match failure {
            TlsError::Link(error) => error,
            TlsError::Tls(error) => Self::new(io::ErrorKind::InvalidData, error),
            TlsError::Crl(rejection) => Self::new(io::ErrorKind::InvalidData, *rejection),
            TlsError::OutOfMemory => io::ErrorKind::OutOfMemory.into(),
        }
    }
}

/// The size of a TLS record header.
const RECORD_HEADER: usize = 5;

/// The step in bytes by which the buffer for a ClientHello grows. A handshake keeps it while it waits for its client.
const HELLO_BYTES: usize = 2048;

/// The first record of a connection, or its first bytes if they are not a handshake record.
#[derive(Debug)]
pub struct ClientHello(BytesMut);

impl ClientHello {
    /// Waits for it. `fits` is asked about the size of its buffer in bytes.
    ///
    /// # Errors
    /// Fails if the link ends, or the buffer does not fit.
    pub async fn read(link: &mut impl Link, mut fits: impl FnMut(usize) -> bool) -> Result<Self, TlsError> {
        let mut bytes = BytesMut::new();
        while !client_hello::is_complete(&bytes) && bytes.len() < buffers::SIZE {
            poll_fn(|context| link.poll_readable(context)).await?;
            if bytes.len() == bytes.capacity() {
                bytes.reserve(HELLO_BYTES);
                if !fits(bytes.capacity()) {
                    return Err(TlsError::OutOfMemory);
                }
            }
            match link.read(&mut bytes) {
                Ok(0) => return Err(TlsError::Link(io::ErrorKind::UnexpectedEof.into())),
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error.into()),
                _ => {}
            }
        }
        Ok(Self(bytes))
    }
}

impl<L: Link> Tls<L> {
    /// See [`Certificates::accept`](crate::Certificates::accept).
    pub(crate) async fn accept(
        link: L,
        ClientHello(incoming): ClientHello,
        permit: OwnedSemaphorePermit,
        config: Arc<ServerConfig>,
        threads: &HandshakeThreads,
        mut fits: impl FnMut(usize) -> bool,
    ) -> Result<Self, (TlsError, Option<L>)> {
        let config = match client_hello::max_record_size(&incoming) {
            None => config,
            Some(size) => {
                let mut config = (*config).clone();
                config.max_fragment_size = Some(size + RECORD_HEADER);
                Arc::new(config)
            }
        };
        let connection = Box::new(ServerConnection::new(config).map_err(|error| (error.into(), None))?);
        let mut received = incoming.len();
        let read_state = ReadState::initially_readable();
        let mut tls = Self { link, connection, incoming, read_state, ended: false, is_active: false };
        let mut permit = Some(permit);
        while tls.connection.is_handshaking() {
            let fits_more = |bytes| {
                received += bytes;
                fits(received)
            };
            if let Err(failure) = tls.receive_handshake(fits_more).await {
                return Err((failure, Some(tls.link)));
            }
            let (mut connection, permit) = (tls.connection, permit.take());
            let step = threads.run(move || {
                // After the first step, the client determines how long the handshake takes.
                let _permit = permit;
                (process_handshake(&mut connection), connection)
            });
            let (processed, connection) = step.await.map_err(|error| (error.into(), None))?;
            tls.connection = connection;
            match (processed, tls.flush_all().await) {
                (Ok(state), Ok(())) => tls.ended |= state.peer_has_closed(),
                (Ok(_), Err(error)) => return Err((error.into(), None)),
                (Err(failure), alert) => return Err((failure, alert.is_ok().then_some(tls.link))),
            }
        }
        Ok(tls)
    }

    /// Waits for input of the handshake, and feeds it to rustls. `fits_more` is asked about the bytes that arrive.
    async fn receive_handshake(&mut self, mut fits_more: impl FnMut(usize) -> bool) -> Result<(), TlsError> {
        while self.incoming.is_empty() && !self.ended {
            poll_fn(|context| self.link.poll_readable(context)).await?;
            match self.fill(buffers::SIZE) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
                result => result?,
            }
            if !fits_more(self.incoming.len()) {
                return Err(TlsError::OutOfMemory);
            }
        }
        if self.ended {
            return Err(TlsError::Link(io::ErrorKind::UnexpectedEof.into()));
        }
        Ok(self.feed()?)
    }

    async fn flush_all(&mut self) -> io::Result<()> {
        loop {
            match self.flush() {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    poll_fn(|context| self.link.poll_writable(context)).await?;
                }
                result => return result,
            }
        }
    }

    /// Returns whether the client resumed an earlier session.
    pub fn is_resumed(&self) -> bool {
        self.connection.handshake_kind() == Some(HandshakeKind::Resumed)
    }

    /// Returns the verified client certificate in DER, if one was presented.
    pub fn certificate(&self) -> Option<&[u8]> {
        self.chain().first().map(AsRef::as_ref)
    }

    /// Returns the certificates that the client presented, in this handshake or in the session that it resumed.
    pub(crate) fn chain(&self) -> &[CertificateDer<'static>] {
        self.connection.peer_certificates().unwrap_or_default()
    }

    /// Lets rustls process more input, reading from the link at most once.
    fn advance(&mut self, wanted: usize) -> Result<(), TlsError> {
        if self.incoming.is_empty() {
            self.fill(wanted)?;
        }
        self.feed()?;
        let processed = self.connection.process_new_packets();
        // Send any reply or alert. What cannot be written now stays buffered.
        let _held = self.flush();
        self.ended |= processed?.peer_has_closed();
        Ok(())
    }

    /// Moves as much ciphertext into rustls as it takes at once.
    fn feed(&mut self) -> io::Result<()> {
        let mut bytes = &*self.incoming;
        let taken = if self.ended { 0 } else { self.connection.read_tls(&mut bytes)? };
        self.incoming.advance(taken);
        if self.incoming.is_empty() {
            buffers::recycle(std::mem::take(&mut self.incoming));
        }
        Ok(())
    }

    fn fill(&mut self, wanted: usize) -> io::Result<()> {
        let mut spare = buffers::take_for(wanted);
        let result = self.link.read(&mut spare);
        if spare.is_empty() {
            buffers::recycle(spare);
        } else {
            self.incoming = spare;
            self.is_active = true;
        }
        self.ended |= result? == 0;
        Ok(())
    }

    /// Moves as much plaintext as fits into `buffer`.
    fn take_plaintext(&mut self, buffer: &mut BytesMut) {
        let mut reader = self.connection.reader();
        loop {
            let free = buffer.capacity() - buffer.len();
            // An error only means that no plaintext is available. EOF is tracked by `ended`.
            let Ok(chunk) = reader.fill_buf() else { return };
            let count = chunk.len().min(free);
            if count == 0 {
                return;
            }
            buffer.extend_from_slice(chunk.get(..count).unwrap_or_default());
            reader.consume(count);
        }
    }

    /// Reads until the buffer is full, the link would block, or the stream ends.
    fn read_some(&mut self, buffer: &mut BytesMut) -> io::Result<()> {
        loop {
            self.take_plaintext(buffer);
            if buffer.len() == buffer.capacity() || self.ended {
                return Ok(());
            }
            if let Some(error) = self.read_state.take_failure() {
                return Err(error);
            }
            self.advance(buffer.capacity() - buffer.len())?;
        }
    }
}

/// Processes the handshake messages that rustls has received, which includes signing and verifying.
fn process_handshake(connection: &mut ServerConnection) -> Result<IoState, TlsError> {
    let (processed, rejection) = CrlRejection::capture(|| connection.process_new_packets());
    processed.map_err(|error| rejection.map_or(error.into(), |rejection| TlsError::Crl(Box::new(rejection))))
}

impl<L: Link> Link for Tls<L> {
    fn is_encrypted(&self) -> bool {
        true
    }

    fn poll_readable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.read_state.is_readable { Poll::Ready(Ok(())) } else { self.link.poll_readable(context) }
    }

    fn poll_writable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.link.poll_writable(context)
    }

    fn read(&mut self, buffer: &mut BytesMut) -> io::Result<usize> {
        let before = buffer.len();
        let stopped = self.read_some(buffer);
        self.read_state.finish_read(buffer.len() - before, stopped)
    }

    fn write(&mut self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        self.flush()?;
        let count = self.connection.writer().write_vectored(pieces)?;
        match self.flush() {
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
            _ => Ok(count),
        }
    }

    fn finish(&mut self) -> io::Result<()> {
        self.connection.send_close_notify();
        self.flush()?;
        self.link.finish()
    }

    fn has_buffered_output(&self) -> bool {
        self.connection.wants_write() || self.link.has_buffered_output()
    }

    fn flush(&mut self) -> io::Result<()> {
        while self.connection.wants_write() {
            self.connection.write_tls(&mut LinkWriter(&mut self.link))?;
        }
        self.link.flush()
    }

    fn take_activity(&mut self) -> bool {
        std::mem::take(&mut self.is_active)
    }

    fn limit_unsent(&self) {
        self.link.limit_unsent();
    }

    fn is_read_closed(&self) -> bool {
        self.link.is_read_closed()
    }
}
