//! Describes an agent's connection to its broker, for the client commands.

use super::output;
use crate::http::types::Broker;

/// Returns the broker's line in `weft status`.
pub(super) fn describe(broker: &Broker) -> String {
    let Broker { address, round_trip_us: us, reconnects, dropped, foreign, .. } = broker;
    let detail = match &broker.error {
        _ if broker.connected => format!(", round trip {}.{:03} ms", us / 1_000, us % 1_000),
        Some(error) => format!(" ({error})"),
        None => String::new(),
    };
    let state = broker.state();
    format!(
        "{address}: {state}{detail}; {reconnects} reconnects, {dropped} dropped and {foreign} \
         foreign messages"
    )
}

/// Warns that members look alive during an outage, because failure detection is suspended.
pub(super) fn warn_if_disconnected(broker: Option<&Broker>) {
    if let Some(Broker { address, connected: false, .. }) = broker {
        output::warn(&format!(
            "the agent is disconnected from the broker {address}, so its view of the other peers \
             is out of date; see `weft status`"
        ));
    }
}
