//! Middleware around handlers: [tower](https://docs.rs/tower) layers (feature `tower`).

use super::RouterError;
use crate::{
    handler::{Call, Cancellable, ErasedHandler, HandlerError},
    mask::{MAX_SOURCES, masked_message},
    router::CodeLocation,
    row::ErrorClass,
};
use std::{
    error::Error,
    fmt,
    future::poll_fn,
    iter::successors,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};
use tokio::sync::Mutex;
use tower::{BoxError, Layer, Service, timeout::error::Elapsed};

/// Applies a layer to a handler.
type Wrap = Box<dyn Fn(Arc<ErasedHandler>) -> Arc<ErasedHandler> + Send + Sync>;

/// The layers of a router in the order in which they were added, each for one handler id or for all.
#[derive(Default)]
pub(super) struct Layers(pub(super) Vec<(Option<(String, CodeLocation)>, Wrap)>);

impl Layers {
    /// Applies the layers to a handler, the first one innermost.
    pub(super) fn around(&self, id: &str, run: Arc<ErasedHandler>) -> Arc<ErasedHandler> {
        let own = self.0.iter().filter(|(only, _)| only.as_ref().is_none_or(|(only, _)| only == id));
        own.fold(run, |run, (_, wrap)| wrap(run))
    }

    /// Returns an error for each layer whose handler is not registered, or is a publication. `publishes` returns `None`
    /// for unknown ids.
    pub(super) fn errors(
        &self,
        publishes: impl Fn(&str) -> Option<bool>,
    ) -> impl Iterator<Item = RouterError> {
        let single = self.0.iter().filter_map(|(only, _)| only.clone());
        single.filter_map(move |(id, location)| match publishes(&id) {
            None => Some(RouterError::NotLinked { id, location }),
            Some(true) => Some(RouterError::LayeredPublication { id, location }),
            Some(false) => None,
        })
    }
}

impl fmt::Debug for Layers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Layers({})", self.0.len())
    }
}

pub(super) fn wrap<L>(layer: L) -> Wrap
where
    L: Layer<HandlerService> + Send + Sync + 'static,
    L::Service: Service<Call, Response = (), Error: Into<BoxError>, Future: Send> + Send + 'static,
{
    Box::new(move |run| layered(layer.layer(HandlerService { run })))
}

/// Wraps a tower service as a handler. All calls share the service, so that its limits apply across them. Calls queue
/// while the service isn't ready.
fn layered<S>(service: S) -> Arc<ErasedHandler>
where
    S: Service<Call, Response = (), Error: Into<BoxError>, Future: Send> + Send + 'static,
{
    let service = Arc::new(Mutex::new(service));
    Arc::new(move |call: &Call| {
        let service = service.clone();
        let call = call.clone();
        Ok(Box::pin(async move {
            let response = {
                let mut service = service.lock().await;
                poll_fn(|cx| service.poll_ready(cx)).await.map_err(handler_error)?;
                service.call(call)
            };
            response.await.map_err(handler_error)
        }))
    })
}

/// A handler as a tower service, which layers wrap. It is always ready.
#[derive(Clone)]
pub struct HandlerService {
    run: Arc<ErasedHandler>,
}

impl fmt::Debug for HandlerService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("HandlerService")
    }
}

impl Service<Call> for HandlerService {
    type Response = ();
    type Error = CallError;
    type Future = Pin<Box<dyn Future<Output = Result<(), CallError>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), CallError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, call: Call) -> Self::Future {
        // A layer can cancel the call too, for example with a timeout.
        let started = (self.run)(&call).map(|future| Cancellable::new(future, call.canceller()));
        Box::pin(async move { started.map_err(CallError)?.await.map_err(CallError) })
    }
}

/// A handler's error as a [`std::error::Error`], which layers need.
pub struct CallError(HandlerError);

impl CallError {
    /// The class of the error. A retry layer should not retry errors that [are final](ErrorClass::is_final).
    pub fn class(&self) -> ErrorClass {
        self.0.class()
    }
}

impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&masked_message(self.0.source()))
    }
}

impl fmt::Debug for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

impl Error for CallError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.0.source().source()
    }
}

/// Converts the error of a layered service. The first known error in its chain of sources sets the class.
fn handler_error(error: impl Into<BoxError>) -> HandlerError {
    let error = match error.into().downcast::<CallError>() {
        Ok(own) => return own.0,
        Err(error) => error,
    };
    let first: &(dyn Error + 'static) = &*error;
    let classification =
        successors(Some(first), |error| (*error).source()).take(MAX_SOURCES).find_map(|cause| {
            if cause.is::<Elapsed>() {
                return Some((ErrorClass::Timeout, None));
            }
            cause.downcast_ref().map(|CallError(own)| (own.class(), own.delay()))
        });
    match classification {
        Some((class, delay)) => HandlerError::of_class(class, delay, error),
        None => HandlerError::inheriting_class(error),
    }
}
