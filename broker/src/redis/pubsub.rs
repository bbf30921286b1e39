//! Carries a session over Redis Pub/Sub.
//!
//! A cluster forwards each message to all its nodes, so any node serves as the broker.

use futures_util::StreamExt as _;
use redis::aio::{MultiplexedConnection, PubSubStream};
use redis::{Cmd, Pipeline};
use tokio::task::coop::unconstrained;
use weft::broker::{BrokerError, Message, Session};

use super::errors::classify;
use super::node::{Node, watch_role};
use super::target::Target;

const PUBLISH: &str = "PUBLISH";

pub(super) async fn run(target: &Target, node: Node, session: &Session) -> Result<(), BrokerError> {
    let mut subscriber = node.client.get_async_pubsub().await.map_err(classify)?;
    subscriber.subscribe(session.channels()).await.map_err(classify)?;
    tokio::select! {
        result = watch_role(target, node.connection.clone()) => result,
        result = publish(node.connection, session) => result,
        // The client's task fills an unbounded queue. Tokio's budget would let this take only 128
        // messages for each turn of that task, which can add thousands.
        () = unconstrained(receive(subscriber.into_on_message(), session)) => Ok(()),
    }
}

async fn publish(
    mut connection: MultiplexedConnection,
    session: &Session,
) -> Result<(), BrokerError> {
    loop {
        let messages = session.outgoing().await;
        let mut pipeline = Pipeline::with_capacity(messages.len());
        for Message { channel, payload, .. } in messages {
            let mut command = Cmd::with_capacity(3, PUBLISH.len() + channel.len() + payload.len());
            command.arg(PUBLISH).arg(channel).arg(payload);
            pipeline.add_command(command);
        }
        pipeline.exec_async(&mut connection).await.map_err(classify)?;
    }
}

async fn receive(mut messages: PubSubStream, session: &Session) {
    while let Some(message) = messages.next().await {
        session.deliver(message.get_channel_name(), message.get_payload_bytes());
    }
}
