//! `weft dashboard`: prints a link that signs a browser in to the dashboard.

use std::process::ExitCode;

use clap::Args;
use serde_json::json;

use super::client::{ConnectionArgs, split_prefix};
use super::exit::{EXIT_CODES_HELP, Failure};
use super::output::{self, Format};
use crate::http::Origin;
use crate::http::types::{CodeResponse, SCHEMA};

/// Print a link that signs a browser in to the dashboard.
///
/// The link works once, within 60 seconds. It opens a 12-hour session, which can view the fleet and
/// run diagnostics, but cannot read values or change anything. The browser never receives the
/// bearer token.
///
/// Only the link goes to stdout. The JSON output has `url` and `expires_in_ms`.
#[derive(Debug, Args)]
#[command(after_long_help = format!(
    "Examples:
  weft dashboard
  weft dashboard --agent http://10.0.0.5:8080/weft --token-file weft.token
  weft dashboard --public-url https://weft.example.com

{EXIT_CODES_HELP}"
))]
pub(super) struct DashboardArgs {
    /// Address at which the browser reaches the agent, through a proxy or tunnel [default: --agent]
    #[arg(long, value_name = "URL", value_parser = public_url)]
    public_url: Option<String>,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub(super) fn run(args: &DashboardArgs) -> Result<ExitCode, Failure> {
    let client = args.connection.client()?;
    let response = client.post_empty("/v1/sessions/codes")?;
    let CodeResponse { code, expires_in_ms, .. } = response.read()?;
    let url = sign_in_url(args.public_url.as_deref().unwrap_or_else(|| client.base()), &code);
    let format = args.connection.client.output;
    match format {
        Format::Json => {
            let document = json!({"schema": SCHEMA, "url": url, "expires_in_ms": expires_in_ms});
            output::print_as(format, &format!("{document}\n"))?;
        }
        Format::Table => {
            let seconds = expires_in_ms / 1_000;
            output::diagnostic(&format!("Open this link within {seconds} s. It works once."));
            output::print(&format!("{url}\n"))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the link for a code. Browsers do not send the fragment, so no proxy logs the code.
pub(super) fn sign_in_url(base: &str, code: &str) -> String {
    // Under a prefix, only the file's name is routed however the service mounts the API.
    let has_prefix = base.matches('/').count() > "://".matches('/').count();
    format!("{base}/{}#code={code}", if has_prefix { "index.html" } else { "" })
}

/// Parses an origin with an optional path prefix.
fn public_url(text: &str) -> Result<String, String> {
    let expected = || "expected a URL such as https://weft.example.com/prefix".to_owned();
    let (scheme, rest) = weft::text::trim(text).split_once("://").ok_or_else(expected)?;
    let (authority, prefix) = split_prefix(rest)?;
    let origin: Origin = format!("{scheme}://{authority}").parse().map_err(|_| expected())?;
    Ok(format!("{origin}{prefix}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sign_in_url_keeps_the_public_prefix() {
        let link = |text| public_url(text).map(|base| sign_in_url(&base, "c0de"));
        assert_eq!(link("https://Weft.example/").unwrap(), "https://weft.example/#code=c0de");
        assert_eq!(link("http://a:1/b/").unwrap(), "http://a:1/b/index.html#code=c0de");
        for bad in ["", "weft.example", "ftp://a", "https://a/#code=1", "https://a/b?c"] {
            assert!(link(bad).is_err(), "{bad}");
        }
    }
}
