//! One connection of HTTP/1.1. It has no task of its own, so its socket is closed as soon as it is dropped.

use crate::socket::Socket;
use futures_util::{
    FutureExt,
    future::{BoxFuture, Fuse, FusedFuture},
};
use hyper::{
    Request, Response,
    body::{Body, Bytes, Incoming},
    client::conn::http1::{Builder, SendRequest},
    rt::{Read, Write},
};
use std::{
    future::poll_fn,
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::Poll,
    time::Duration,
};
use tokio::time::timeout;

/// A short body is read, so that its connection can be used again. If the body exceeds these limits, the connection is closed.
const MAX_BODY_BYTES: usize = 64 * 1024;
const MAX_BODY_TIME: Duration = Duration::from_millis(100);

/// The most headers of an answer.
const MAX_HEADERS: usize = 500;

/// Reads and writes the socket while it is polled.
type Driver = Fuse<BoxFuture<'static, ()>>;

pub(crate) struct Connection {
    requests: SendRequest<String>,
    driver: Driver,
    is_writing: Arc<AtomicBool>,
}

impl Connection {
    pub(crate) async fn over(socket: impl Read + Write + Unpin + Send + 'static) -> hyper::Result<Self> {
        let is_writing = Arc::<AtomicBool>::default();
        // Otherwise an odd header would make us repeat a request that was accepted.
        let (requests, driver) = Builder::new()
            .allow_obsolete_multiline_headers_in_responses(true)
            .allow_spaces_after_header_name_in_responses(true)
            .ignore_invalid_headers_in_responses(true)
            .max_headers(MAX_HEADERS)
            .handshake(Socket { inner: socket, is_writing: is_writing.clone() })
            .await?;
        // The request gets its error too.
        Ok(Self { requests, driver: driver.map(drop).boxed().fuse(), is_writing })
    }

    /// Whether an idle connection can take a request, as far as its socket shows.
    pub(crate) async fn is_open(&mut self) -> bool {
        drive(&mut self.driver, self.requests.ready()).await.is_ok()
    }

    /// Returns when the head of the answer has arrived. A server can accept a request before it has read all of it, and then gets
    /// the rest first.
    pub(crate) async fn send(&mut self, request: Request<String>) -> hyper::Result<Response<Incoming>> {
        let Self { requests, driver, is_writing } = self;
        drive(driver, requests.ready()).await?;
        let response = drive(driver, requests.send_request(request)).await?;
        let is_accepted = response.status().is_success();
        poll_fn(|cx| {
            let _ = driver.poll_unpin(cx);
            let waits = is_accepted && is_writing.load(Relaxed) && !driver.is_terminated();
            if waits { Poll::Pending } else { Poll::Ready(()) }
        })
        .await;
        Ok(response)
    }

    /// Skips the body of the answer, and returns the connection if it can take another request.
    pub(crate) async fn finish(mut self, mut body: Incoming) -> Option<Self> {
        let Self { requests, driver, .. } = &mut self;
        let skip = async {
            let mut bytes = 0;
            while let Some(frame) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
                bytes += frame.ok()?.data_ref().map_or(0, Bytes::len);
                if bytes > MAX_BODY_BYTES {
                    return None;
                }
            }
            requests.ready().await.ok()
        };
        timeout(MAX_BODY_TIME, drive(driver, skip)).await.ok()??;
        (!self.is_writing.load(Relaxed)).then_some(self)
    }
}

async fn drive<T>(driver: &mut Driver, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    poll_fn(|cx| {
        let _ = driver.poll_unpin(cx);
        work.as_mut().poll(cx)
    })
    .await
}
