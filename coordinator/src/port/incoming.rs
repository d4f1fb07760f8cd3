//! Accepts connections: limits their number, performs TLS handshakes, and closes connections that do not authenticate
//! in time.

use super::{client_connection::ClientConnection, limits::Limits, refusals::Refusals};
use crate::security::{ConnectionSecurity, ReloadedSecurity};
use ballast_common::ErrorCode;
use std::{
    future::Future,
    io,
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf},
    net::{TcpListener, TcpStream},
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
    time::{sleep, timeout},
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::transport::server::Connected;

/// Number of accepted connections that wait for the server.
const READY: usize = 16;
/// Pause after the system failed to accept a connection, for example because of too many open files.
const BREATH: Duration = Duration::from_millis(50);
/// Maximum time and bytes for reading the rest of a failed handshake. If a connection is closed with unread data, the
/// system may discard the alert that explains the failure to the client.
const FAREWELL: (Duration, u64) = (Duration::from_secs(1), 64 << 10);

/// A source of connections.
pub trait Listener: Send + Sync + 'static {
    /// The stream of a connection.
    type Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static;

    /// Accepts the next connection and returns the client's address.
    fn accept(&self) -> impl Future<Output = io::Result<(Self::Stream, SocketAddr)>> + Send;

    /// The address that it listens on.
    ///
    /// # Errors
    /// When the system does not provide it.
    fn local_addr(&self) -> io::Result<SocketAddr>;
}

impl Listener for TcpListener {
    type Stream = TcpStream;

    async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        let (stream, peer) = Self::accept(self).await?;
        if let Err(error) = stream.set_nodelay(true) {
            tracing::debug!(%peer, "small packets may be delayed: {error}");
        }
        Ok((stream, peer))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Self::local_addr(self)
    }
}

/// Accepts connections within the limits.
pub(crate) struct ConnectionAcceptor {
    pub(crate) security: ReloadedSecurity,
    pub(crate) limits: Limits,
    pub(crate) refusals: Arc<Refusals>,
}

impl ConnectionAcceptor {
    /// The accepted connections, until `shutdown`.
    pub(crate) fn open<L: Listener>(
        self,
        listener: L,
        shutdown: CancellationToken,
    ) -> ReceiverStream<io::Result<Connection<L::Stream>>> {
        let (sender, connections) = mpsc::channel(READY);
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = shutdown.cancelled() => {}
                () = self.keep(&listener, &sender) => {}
            }
        });
        ReceiverStream::new(connections)
    }

    async fn keep<L: Listener>(&self, listener: &L, sender: &mpsc::Sender<io::Result<Connection<L::Stream>>>) {
        let connections = Arc::new(Semaphore::new(self.limits.connections));
        let unauthenticated = Arc::new(Semaphore::new(self.limits.unauthenticated));
        let mut crowded = false;
        loop {
            let (stream, peer) = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!("a connection could not be accepted: {error}");
                    sleep(BREATH).await;
                    continue;
                }
            };
            let Ok(place) = Arc::clone(&unauthenticated).try_acquire_owned() else {
                // Log this once, and not for every connection.
                if !std::mem::replace(&mut crowded, true) {
                    tracing::warn!(%peer, "closed: {} connections are not admitted yet", self.limits.unauthenticated);
                }
                continue;
            };
            crowded = false;
            let permit = Arc::clone(&connections).try_acquire_owned().ok();
            let (security, sender, limits) = (self.security.clone(), sender.clone(), self.limits);
            let refusals = Arc::clone(&self.refusals);
            tokio::spawn(async move {
                let ConnectionSecurity { tls, tokens } = security.current().await;
                let client = Arc::new(ClientConnection::new(peer, permit.is_none(), place, tokens, &limits));
                let acceptor = tls.map(TlsAcceptor::from);
                if let Some(connection) = enter(stream, client, permit, acceptor, limits, &refusals).await {
                    // The receiver is gone when the server has stopped.
                    let _ = sender.send(Ok(connection)).await;
                }
            });
        }
    }
}

/// Completes the TLS handshake, if there is one, and returns the connection.
async fn enter<S: AsyncRead + AsyncWrite + Unpin>(
    stream: S,
    client: Arc<ClientConnection>,
    permit: Option<OwnedSemaphorePermit>,
    acceptor: Option<TlsAcceptor>,
    limits: Limits,
    refusals: &Refusals,
) -> Option<Connection<S>> {
    let transport = match acceptor {
        None => Transport::Plain(stream),
        Some(acceptor) => {
            let encrypted = timeout(limits.admission, handshake(acceptor, stream, client.peer, refusals)).await;
            let Ok(encrypted) = encrypted else {
                tracing::warn!(peer = %client.peer, "closed: no TLS handshake in {:?}", limits.admission);
                return None;
            };
            Transport::Tls(Box::new(encrypted?))
        }
    };
    let must_close = Box::pin({
        let client = Arc::clone(&client);
        async move { client.must_close(limits).await }
    });
    Some(Connection { transport, client, must_close, closed: false, _permit: permit })
}

async fn handshake<S: AsyncRead + AsyncWrite + Unpin>(
    acceptor: TlsAcceptor,
    stream: S,
    peer: SocketAddr,
    refusals: &Refusals,
) -> Option<TlsStream<S>> {
    match acceptor.accept(stream).into_fallible().await {
        Ok(stream) => Some(stream),
        Err((error, mut stream)) => {
            tracing::warn!(%peer, "the TLS handshake failed: {error}");
            // A client that disconnects early may only have checked the port.
            if !matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset) {
                refusals.tell(peer.ip(), ErrorCode::TlsRefused, &format!("the TLS handshake failed: {error}"));
            }
            let (patience, most) = FAREWELL;
            let farewell = async {
                stream.shutdown().await?;
                tokio::io::copy(&mut stream.take(most), &mut tokio::io::sink()).await
            };
            // The client had the chance to read the alert.
            let _ = timeout(patience, farewell).await;
            None
        }
    }
}

enum Transport<S> {
    Plain(S),
    Tls(Box<TlsStream<S>>),
}

/// A connection that is closed when its client exceeds the limits.
pub(crate) struct Connection<S> {
    transport: Transport<S>,
    client: Arc<ClientConnection>,
    must_close: Pin<Box<dyn Future<Output = ()> + Send>>,
    closed: bool,
    _permit: Option<OwnedSemaphorePermit>,
}

impl<S> Connected for Connection<S> {
    type ConnectInfo = Arc<ClientConnection>;

    fn connect_info(&self) -> Arc<ClientConnection> {
        Arc::clone(&self.client)
    }
}

impl<S> Connection<S> {
    /// Fails when the connection must be closed. It is checked on reads, because every connection always waits for one.
    fn poll_closed(&mut self, context: &mut Context<'_>) -> Result<(), io::Error> {
        self.closed = self.closed || self.must_close.as_mut().poll(context).is_ready();
        if self.closed { Err(io::Error::from(io::ErrorKind::TimedOut)) } else { Ok(()) }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Connection<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.poll_closed(context)?;
        match &mut self.transport {
            Transport::Plain(stream) => Pin::new(stream).poll_read(context, buffer),
            Transport::Tls(stream) => Pin::new(stream).poll_read(context, buffer),
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Connection<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match &mut self.transport {
            Transport::Plain(stream) => Pin::new(stream).poll_write(context, bytes),
            Transport::Tls(stream) => Pin::new(stream).poll_write(context, bytes),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.transport {
            Transport::Plain(stream) => Pin::new(stream).poll_flush(context),
            Transport::Tls(stream) => Pin::new(stream).poll_flush(context),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.transport {
            Transport::Plain(stream) => Pin::new(stream).poll_shutdown(context),
            Transport::Tls(stream) => Pin::new(stream).poll_shutdown(context),
        }
    }
}
