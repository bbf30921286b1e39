//! Connects to the first host of a URL that responds.

use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};

use crate::BrokerError;

/// The head start of each host over the next. Attempts overlap, as in Happy Eyeballs (RFC 8305), so
/// a host that hangs does not use up the time limit of the connection.
const HEAD_START: Duration = Duration::from_millis(200);

/// Returns the first connection that succeeds, and cancels the other attempts.
///
/// If all fail, an error that needs a change of configuration takes precedence.
pub(crate) async fn connect_to_any<T, F>(
    attempts: impl IntoIterator<Item = F>,
) -> Result<T, BrokerError>
where
    F: Future<Output = Result<T, BrokerError>>,
{
    let mut pending = FuturesUnordered::new();
    for (attempt, position) in attempts.into_iter().zip(0..) {
        pending.push(async move {
            tokio::time::sleep(HEAD_START * position).await;
            attempt.await
        });
    }
    let mut failure = BrokerError::unavailable("the URL has no host");
    while let Some(result) = pending.next().await {
        match result {
            Ok(connection) => return Ok(connection),
            Err(error) if failure.is_transient() => failure = error,
            Err(_) => {}
        }
    }
    Err(failure)
}
