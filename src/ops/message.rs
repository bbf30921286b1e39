//! Publish/subscribe messages, delivered to the watchers of a key and never cached.
//!
//! A message is an ordinary record, so it is logged, repaired and relayed like an invalidation.

use std::fmt;

use weft_proto::limits::KEY_BYTES_MAX;
use weft_proto::wire::note::Priority;
use weft_proto::wire::record::{RecordKind, message_text};

use crate::publish::{Call, CapacityWait, Outgoing, Portion, Publisher, Publishing};
use crate::registry::Registry;
use crate::types::PublishError;

/// The maximum combined size of a key and a message: a record's text minus the key's length prefix.
const MESSAGE_BYTES_MAX: usize = KEY_BYTES_MAX - size_of::<u16>();

/// A pending message to the watchers of a key, returned by [`Mesh::publish`](crate::Mesh::publish).
///
/// Send it with `.await`, which waits while the publish queue is full, or with
/// [`try_now`](Self::try_now) or [`blocking`](Self::blocking). A message that is dropped unfinished
/// is not sent, so retrying after a timeout does not deliver it twice.
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let mesh = weft::Mesh::standalone("shop").start().await?;
/// mesh.publish("orders", "42", b"shipped").await?;
/// # Ok(()) }
/// ```
///
/// # Errors
///
/// Sending fails with [`PublishError::MessageTooLong`] if the key and the message exceed 65,534
/// bytes in total. It can also fail with [`PublishError::Namespace`] or [`PublishError::Closed`].
/// Nothing is published after an error.
#[must_use = "the message is not sent until you `.await` this or call `try_now` or `blocking`"]
pub struct Message<'a> {
    publisher: &'a Publisher,
    /// The record, or the validation error to return when the message is sent.
    record: Result<Outgoing, PublishError>,
}

impl<'a> Message<'a> {
    pub(crate) fn new(
        publisher: &'a Publisher,
        registry: &Registry,
        namespace: &str,
        key: &[u8],
        payload: &[u8],
    ) -> Self {
        let text = message_text(key, payload).ok_or(PublishError::MessageTooLong {
            len: key.len() + payload.len(),
            max: MESSAGE_BYTES_MAX,
        });
        let record = text.and_then(|text| {
            Ok(registry.namespace(namespace)?.broad_record(RecordKind::Message, Some(&text)))
        });
        Self { publisher, record }
    }

    /// Publishes the message without waiting.
    ///
    /// # Errors
    ///
    /// Returns [`PublishError::Backpressure`] if the publish queue is full. See [`Message`] for the
    /// other errors.
    pub fn try_now(mut self) -> Result<(), PublishError> {
        self.attempt(Portion::Whole)
    }

    /// Publishes the message, blocking the thread while the publish queue is full.
    ///
    /// Do not call this from async code: it stalls every task on the thread.
    ///
    /// # Errors
    ///
    /// See [`Message`].
    pub fn blocking(self) -> Result<(), PublishError> {
        self.block()
    }
}

impl Call for Message<'_> {
    type Done = ();

    fn attempt(&mut self, _: Portion) -> Result<(), PublishError> {
        let record = self.record.as_ref().map_err(Clone::clone)?;
        if let Some(mut slots) = self.publisher.try_reserve(1, Priority::Normal)? {
            slots.push(record.clone());
        }
        Ok(())
    }

    fn wait_for_capacity(&self) -> Option<CapacityWait> {
        self.publisher.wait_for_capacity()
    }
}

impl<'a> IntoFuture for Message<'a> {
    type Output = Result<(), PublishError>;
    type IntoFuture = Publishing<Self>;

    fn into_future(self) -> Publishing<Self> {
        Publishing::new(self)
    }
}

impl fmt::Debug for Message<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Message").finish_non_exhaustive()
    }
}
