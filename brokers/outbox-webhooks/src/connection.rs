//! One connection of HTTP/1.1. It has no task of its own, so its socket is closed as soon as it is dropped.

use futures_util::{
    FutureExt,
    future::{BoxFuture, Fuse},
};
use hyper::{
    Request, Response,
    body::{Body, Incoming},
    client::conn::http1::{SendRequest, handshake},
    rt::{Read, Write},
};
use std::{
    future::poll_fn,
    pin::{Pin, pin},
    time::Duration,
};
use tokio::time::timeout;

/// A short body is read, so that its connection can be used again. After so many bytes or so much time, it is closed.
const MAX_BODY_BYTES: usize = 64 * 1024;
const MAX_BODY_TIME: Duration = Duration::from_millis(100);

/// Reads and writes the socket while it is polled.
type Driver = Fuse<BoxFuture<'static, ()>>;

pub(crate) struct Connection {
    requests: SendRequest<String>,
    driver: Driver,
}

impl Connection {
    pub(crate) async fn over(socket: impl Read + Write + Unpin + Send + 'static) -> hyper::Result<Self> {
        let (requests, driver) = handshake(socket).await?;
        // The request gets its error too.
        Ok(Self { requests, driver: driver.map(drop).boxed().fuse() })
    }

    /// Whether an idle connection can take a request, as far as its socket shows.
    pub(crate) async fn is_open(&mut self) -> bool {
        drive(&mut self.driver, self.requests.ready()).await.is_ok()
    }

    /// Returns when the head of the answer has arrived.
    pub(crate) async fn send(&mut self, request: Request<String>) -> hyper::Result<Response<Incoming>> {
        let Self { requests, driver } = self;
        drive(driver, requests.ready()).await?;
        drive(driver, requests.send_request(request)).await
    }

    /// Skips the body of the answer, and returns the connection if it can take another request.
    pub(crate) async fn finish(mut self, mut body: Incoming) -> Option<Self> {
        let Self { requests, driver } = &mut self;
        let skip = async {
            let mut bytes = 0;
            while let Some(frame) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
                bytes += frame.ok()?.data_ref().map_or(0, |data| data.len());
                if bytes > MAX_BODY_BYTES {
                    return None;
                }
            }
            requests.ready().await.ok()
        };
        timeout(MAX_BODY_TIME, drive(driver, skip)).await.ok()??;
        Some(self)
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
