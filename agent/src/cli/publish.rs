//! `weft publish`: sends a message to the watchers of a key.

use std::io::Read as _;
use std::process::ExitCode;

use clap::Args;
use weft_proto::limits::KEY_BYTES_MAX;

use super::client::{Client, ClientArgs, TimeoutArgs};
use super::exit::{EXIT_CODES_HELP, Failure, USAGE};
use super::namespace::NamespaceArg;
use crate::http::MessageRequest;
use crate::http::types::InvalidateResponse;

/// Publish a message to the watchers of a key.
///
/// Watchers on every peer receive the message. It does not invalidate the key.
#[derive(Debug, Args)]
#[command(after_long_help = format!(
    "Examples:
  weft publish -n orders 42 shipped
  weft publish -n pictures logo < logo.png

{EXIT_CODES_HELP}"
))]
pub(super) struct PublishArgs {
    #[command(flatten)]
    namespace: NamespaceArg,
    /// Key to publish under
    #[arg(value_name = "KEY")]
    key: String,
    /// Message text [default: read from stdin]
    #[arg(value_name = "MESSAGE")]
    message: Option<String>,
    #[command(flatten)]
    client: ClientArgs,
    #[command(flatten)]
    timeout: TimeoutArgs,
}

pub(super) fn run(args: &PublishArgs) -> Result<ExitCode, Failure> {
    let (namespace, key) = (args.namespace.name().to_owned(), args.key.clone());
    let mut request = MessageRequest { namespace, key, ..MessageRequest::default() };
    if let Some(message) = &args.message {
        request.message = Some(message.clone());
    } else {
        let mut message = Vec::new();
        // Read one byte past the limit to detect oversized input.
        let read = std::io::stdin().lock().take(KEY_BYTES_MAX as u64 + 1).read_to_end(&mut message);
        read.map_err(|error| Failure::new(USAGE, format!("cannot read stdin: {error}")))?;
        request.message_hex = Some(hex::encode(&message));
    }
    let client = Client::new(&args.client, args.timeout.timeout)?;
    let response = client.post("/v1/publish", &request)?;
    response.print(args.client.output, |_: &InvalidateResponse| "published\n".to_owned())?;
    args.namespace.warn_if_default();
    Ok(ExitCode::SUCCESS)
}
