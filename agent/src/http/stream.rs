//! A streaming response body with backpressure: each chunk is produced only on demand.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::body::{Bytes, HttpBody};
use hyper::body::Frame;

/// A source of body chunks. `None` ends the body.
pub(super) trait ChunkSource: Send + 'static {
    fn next_chunk(&mut self) -> impl Future<Output = Option<Vec<u8>>> + Send;
}

type NextChunk<C> = Pin<Box<dyn Future<Output = (C, Option<Vec<u8>>)> + Send>>;

/// A response body that requests the next chunk only after the previous one has been consumed. A
/// stalled client therefore stalls the source, and nothing is buffered here.
pub(super) struct ChunkBody<C> {
    next_chunk: Option<NextChunk<C>>,
}

impl<C: ChunkSource> ChunkBody<C> {
    pub(super) fn new(source: C) -> Self {
        Self { next_chunk: Some(next_chunk(source)) }
    }
}

fn next_chunk<C: ChunkSource>(mut source: C) -> NextChunk<C> {
    Box::pin(async move {
        let chunk = source.next_chunk().await;
        (source, chunk)
    })
}

impl<C: ChunkSource> HttpBody for ChunkBody<C> {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let Some(current) = &mut self.next_chunk else { return Poll::Ready(None) };
        let (source, chunk) = ready!(current.as_mut().poll(context));
        self.next_chunk = chunk.is_some().then(|| next_chunk(source));
        Poll::Ready(chunk.map(|bytes| Ok(Frame::data(bytes.into()))))
    }
}
