//! Creates the sink that the URL of a `[[sink]]` table selects.

use weft_broker::BrokerError;
use weft_broker::sink::{DynSink, HttpSink, SinkBuilder, SinkRunner, from_url};

use super::error::ConfigError;
use super::path::expand_home;
use super::schema::Sourced;
use super::secret::{Secret, SecretConfig};
use super::settings::AgentConfig;
use super::sink::{HttpOptions, SinkConfig};

/// Creates and checks every sink. This reads their files, but does not connect.
pub(crate) fn open_sinks(config: &AgentConfig) -> Result<Vec<SinkBuilder>, ConfigError> {
    let open = |sink: &Sourced<SinkConfig>| {
        builder(&sink.value, &sink.read_headers()?).map_err(|error| ConfigError::BadValue {
            origin: sink.origin.clone(),
            problem: error
                .to_string()
                .replace("`on_gap`", "`on-gap`")
                .replace("`second_delete`", "`second-delete`"),
        })
    };
    let with_directory =
        |sink| config.replicated_dir.value.iter().fold(sink, SinkBuilder::directory);
    config.sinks.iter().map(|sink| open(sink).map(with_directory)).collect()
}

fn builder(config: &SinkConfig, headers: &[(&str, Secret)]) -> Result<SinkBuilder, BrokerError> {
    let sink = if config.url.is_http() { http(config, headers)? } else { server(config)? };
    let mut builder = SinkRunner::builder(&config.name, &config.namespace, sink)
        .second_delete(config.second_delete.unwrap_or_default());
    if let Some(policy) = &config.on_gap {
        builder = builder.on_gap(policy.parse()?);
    }
    builder.check().map(|()| builder)
}

fn http(config: &SinkConfig, headers: &[(&str, Secret)]) -> Result<DynSink, BrokerError> {
    let mut sink = HttpSink::new(config.url.expose())?.prefix(&config.prefix);
    if let Some(method) = &config.http.method {
        sink = sink.method(method)?;
    }
    if let Some(url) = &config.http.prefix_url {
        sink = sink.prefix_url(url.expose())?;
    }
    if let Some(requests) = config.http.concurrency {
        sink = sink.concurrency(requests)?;
    }
    for (name, value) in headers {
        sink = match &config.http.headers[*name] {
            SecretConfig::File(path) => {
                sink.header_file(name, expand_home(path).unwrap_or_else(|_| path.clone()))?
            }
            _ => sink.header(name, value.text())?,
        };
    }
    Ok(DynSink::new(sink))
}

fn server(config: &SinkConfig) -> Result<DynSink, BrokerError> {
    if config.http != HttpOptions::default() {
        return Err(BrokerError::misconfigured(
            "method, headers, header-files, prefix-url and concurrency apply only to an HTTP sink; \
             remove them",
        ));
    }
    from_url(config.url.expose(), &config.prefix)
}
