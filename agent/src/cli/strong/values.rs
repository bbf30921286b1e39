//! `weft get`, `set` and `delete` with `--strong`.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use weft::strong::limits::{TXN_BYTES_MAX, TXN_OPS_MAX};
use weft::strong::raw::Key;

use super::group::{Group, millis, usage};
use crate::cli::client::{ApiResponse, ConnectionArgs};
use crate::cli::exit::{Failure, NEGATIVE, OUTCOME_UNKNOWN, USAGE};
use crate::cli::query::Target;
use crate::cli::{hints, output};
use crate::http::types::strong::{Comparison, Operation, OperationKind, TxnRequest, TxnResponse};

/// The flags of a strong write.
#[derive(Debug, Args)]
pub(in crate::cli) struct WriteArgs {
    /// Write through the voters, so that every later strong read sees the result
    #[arg(long)]
    pub(in crate::cli) strong: bool,
    /// With --strong, write only if the key has this revision; 0 means that it has no value
    #[arg(long, value_name = "REVISION", requires = "strong")]
    if_revision: Option<u64>,
}

/// Fails if a flag of replicated namespaces was given together with `--strong`.
pub(in crate::cli) fn refuse(flag: &str, is_given: bool, remedy: &str) -> Result<(), Failure> {
    if is_given {
        return Err(Failure::new(USAGE, format!("{flag} cannot be used with --strong: {remedy}")));
    }
    Ok(())
}

pub(in crate::cli) fn get(
    connection: &ConnectionArgs,
    namespace: &str,
    key: &str,
) -> Result<ApiResponse, Failure> {
    Key::new(namespace, key.as_bytes()).map_err(usage)?;
    let target = Target::new("/v1/strong/values").param("namespace", namespace).param("key", key);
    group(connection)?.read(target)
}

impl WriteArgs {
    pub(in crate::cli) fn set(
        &self,
        connection: &ConnectionArgs,
        namespace: &str,
        key: &str,
        value: &[u8],
        ttl: Option<Duration>,
    ) -> Result<ExitCode, Failure> {
        if namespace.len() + key.len() + value.len() >= TXN_BYTES_MAX {
            let message = format!(
                "namespace, key and value together must have less than {TXN_BYTES_MAX} bytes; \
                 store large data elsewhere and write a reference to it"
            );
            return Err(Failure::new(USAGE, message));
        }
        let put = Operation {
            value_hex: Some(hex::encode(value)),
            ttl_ms: ttl.map(millis),
            ..operation(OperationKind::Put, key)
        };
        self.commit(connection, namespace, vec![put], |response| {
            format!("set at revision {}\n", response.revision)
        })
    }

    pub(in crate::cli) fn delete(
        &self,
        connection: &ConnectionArgs,
        namespace: &str,
        keys: &[String],
    ) -> Result<ExitCode, Failure> {
        if self.if_revision.is_some() && keys.len() > 1 {
            let message = "--if-revision applies to one key; run the command once for each";
            return Err(Failure::new(USAGE, message));
        }
        if keys.len() > TXN_OPS_MAX {
            let message = format!("one transaction deletes at most {TXN_OPS_MAX} keys; split them");
            return Err(Failure::new(USAGE, message));
        }
        let deletions = keys.iter().map(|key| operation(OperationKind::Delete, key)).collect();
        let code = self.commit(connection, namespace, deletions, |response| {
            let deleted = response.results.iter().filter(|result| result.found == Some(true));
            format!("{} deleted\n", deleted.count())
        })?;
        if let Some(warning) = hints::wildcard("key", keys, "name each key to delete") {
            output::warn(&warning);
        }
        Ok(code)
    }

    /// Runs `operations` in one transaction. `--if-revision` refers to the key of the first.
    fn commit(
        &self,
        connection: &ConnectionArgs,
        namespace: &str,
        operations: Vec<Operation>,
        describe: impl FnOnce(&TxnResponse) -> String,
    ) -> Result<ExitCode, Failure> {
        let keys = || operations.iter().filter_map(|operation| operation.key.as_deref());
        for key in keys() {
            Key::new(namespace, key.as_bytes()).map_err(usage)?;
        }
        let group = group(connection)?;
        let mut request = TxnRequest {
            namespace: namespace.to_owned(),
            timeout_ms: Some(group.timeout_ms()),
            ..TxnRequest::default()
        };
        if let (revision @ Some(_), Some(key)) = (self.if_revision, keys().next()) {
            request.otherwise.push(operation(OperationKind::Get, key));
            let key = Some(key.to_owned());
            request.when.push(Comparison { key, revision, ..Comparison::default() });
        }
        request.then = operations;

        let response = group.write("/v1/strong/txn", &request).map_err(|mut failure| {
            if failure.code == OUTCOME_UNKNOWN {
                failure.message += "; the write may still apply, so read the key before retrying";
            }
            failure
        })?;
        let body: TxnResponse = response.read()?;
        let text = if body.succeeded { describe(&body) } else { String::new() };
        response.print(connection.client.output, |_: &TxnResponse| text)?;
        if body.succeeded {
            return Ok(ExitCode::SUCCESS);
        }
        let state = match body.results.first().map_or(0, |result| result.revision) {
            0 => "has no value".to_owned(),
            revision => format!("has revision {revision}"),
        };
        let message = format!("the comparison failed, so nothing was changed: the key {state}");
        Err(Failure::new(NEGATIVE, message))
    }
}

fn group(connection: &ConnectionArgs) -> Result<Group, Failure> {
    Ok(Group::new(&connection.client()?, connection.timeout.timeout, Duration::ZERO))
}

fn operation(op: OperationKind, key: &str) -> Operation {
    let key = Some(key.to_owned());
    Operation { op, key, key_hex: None, value: None, value_hex: None, ttl_ms: None }
}
