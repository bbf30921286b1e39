//! `CLIENT TRACKING`, `CLIENT CACHING`, `CLIENT GETREDIR` and `CLIENT TRACKINGINFO`.

use std::rc::Rc;

use crate::command::Error;
use crate::command::args::{integer, is};
use crate::engine::Engine;
use crate::engine::client::{ClientId, Tracking, TrackingMode};
use crate::keyspace::KEY_BYTES_MAX;

/// The most prefixes on one agent. Every write is compared with all of them.
const PREFIXES_MAX: usize = 1_024;

/// Runs a subcommand of `CLIENT`, or returns `None` if it does not concern tracking.
pub(in crate::engine) fn client_subcommand(
    engine: &mut Engine,
    id: ClientId,
    args: &[&[u8]],
) -> Option<Result<(), Error>> {
    let name = String::from_utf8_lossy(args.get(1)?).to_lowercase();
    Some(match (name.as_str(), &args[2..]) {
        ("tracking", [switch, options @ ..]) => tracking(engine, id, switch, options),
        ("caching", [choice]) => caching(engine, id, choice),
        ("getredir", []) => {
            let client = &mut engine.clients[id];
            client.output.reply.integer(redirect_number(client.tracking.as_deref()));
            Ok(())
        }
        ("trackinginfo", []) => {
            tracking_info(engine, id);
            Ok(())
        }
        ("tracking" | "caching" | "getredir" | "trackinginfo", _) => {
            Err(Error::arity(&format!("client|{name}")))
        }
        _ => return None,
    })
}

fn tracking(engine: &mut Engine, id: ClientId, switch: &[u8], args: &[&[u8]]) -> Result<(), Error> {
    let (mut new, modes) = parse_options(engine, args)?;
    if is(switch, "off") {
        engine.stop_tracking(id);
        engine.clients[id].output.reply.ok();
        return Ok(());
    }
    if !is(switch, "on") {
        return Err(Error::SYNTAX);
    }
    let old = engine.clients[id].tracking.as_deref();
    new.mode = check_modes(modes, !new.prefixes.is_empty(), old.map(|old| old.mode))?;
    let mut prefixes = old.map(|old| old.prefixes.clone()).unwrap_or_default();
    if new.mode == TrackingMode::Broadcast && new.prefixes.is_empty() && prefixes.is_empty() {
        new.prefixes.push(Rc::default());
    }
    if engine.tracked.prefixes.len() + new.prefixes.len() > PREFIXES_MAX {
        return Err(Error::new(format!("ERR this agent tracks at most {PREFIXES_MAX} prefixes")));
    }
    for prefix in new.prefixes {
        let overlaps = |other: &&Rc<[u8]>| prefix.starts_with(other) || other.starts_with(&prefix);
        if let Some(other) = prefixes.iter().find(overlaps) {
            let [prefix, other] = [&prefix, other].map(|text| String::from_utf8_lossy(text));
            return Err(Error::new(format!(
                "ERR Prefix '{prefix}' overlaps with an existing prefix '{other}'. Prefixes for a \
                 single client must not overlap."
            )));
        }
        prefixes.push(prefix);
    }
    for prefix in &prefixes {
        engine.tracked.prefixes.entry(Rc::clone(prefix)).or_default().insert(id);
    }
    engine.tracked.clients.insert(id);
    let client = &mut engine.clients[id];
    client.tracking = Some(Box::new(Tracking { prefixes, ..new }));
    client.output.reply.ok();
    Ok(())
}

/// Returns the settings, and whether each of `BCAST`, `OPTIN` and `OPTOUT` was given.
fn parse_options(engine: &Engine, args: &[&[u8]]) -> Result<(Tracking, [bool; 3]), Error> {
    let (mut tracking, mut modes, mut args) = (Tracking::default(), [false; 3], args.iter());
    while let Some(option) = args.next() {
        if let Some(mode) = ["bcast", "optin", "optout"].iter().position(|mode| is(option, mode)) {
            modes[mode] = true;
        } else if is(option, "noloop") {
            tracking.is_noloop = true;
        } else if is(option, "prefix") {
            let prefix = args.next().filter(|prefix| prefix.len() <= KEY_BYTES_MAX);
            tracking.prefixes.push((*prefix.ok_or(Error::SYNTAX)?).into());
        } else if is(option, "redirect") {
            let number = integer(args.next().ok_or(Error::SYNTAX)?)?.cast_unsigned();
            if tracking.redirect.is_some() {
                return Err(Error::fixed(
                    "ERR A client can only redirect to a single other client",
                ));
            }
            let target = engine.clients.iter().find(|client| client.id.number == number);
            let missing = Error::fixed("ERR The client ID you want redirect to does not exist");
            tracking.redirect = Some(target.ok_or(missing)?.id);
        } else {
            return Err(Error::SYNTAX);
        }
    }
    Ok((tracking, modes))
}

fn check_modes(
    [is_broadcast, is_opt_in, is_opt_out]: [bool; 3],
    has_prefixes: bool,
    old: Option<TrackingMode>,
) -> Result<TrackingMode, Error> {
    use TrackingMode::{All, Broadcast, OptIn, OptOut};
    let problem = if has_prefixes && !is_broadcast {
        "ERR PREFIX option requires BCAST mode to be enabled"
    } else if old.is_some_and(|old| (old == Broadcast) != is_broadcast) {
        "ERR You can't switch BCAST mode on/off before disabling tracking for this client, and \
         then re-enabling it with a different mode."
    } else if is_broadcast && (is_opt_in || is_opt_out) {
        "ERR OPTIN and OPTOUT are not compatible with BCAST"
    } else if is_opt_in && is_opt_out {
        "ERR You can't use both OPTIN and OPTOUT"
    } else if is_opt_in && old == Some(OptOut) || is_opt_out && old == Some(OptIn) {
        "ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and \
         then re-enabling it with a different mode."
    } else {
        let given = [(is_broadcast, Broadcast), (is_opt_in, OptIn), (is_opt_out, OptOut)];
        return Ok(given.into_iter().find(|(is_given, _)| *is_given).map_or(All, |(_, mode)| mode));
    };
    Err(Error::fixed(problem))
}

fn caching(engine: &mut Engine, id: ClientId, choice: &[u8]) -> Result<(), Error> {
    let client = &mut engine.clients[id];
    let tracking = client.tracking.as_mut().ok_or(Error::fixed(
        "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or \
         OPTOUT mode enabled",
    ))?;
    let (choice, mode, mode_name) = match choice {
        _ if is(choice, "yes") => ("YES", TrackingMode::OptIn, "OPTIN"),
        _ if is(choice, "no") => ("NO", TrackingMode::OptOut, "OPTOUT"),
        _ => return Err(Error::SYNTAX),
    };
    if tracking.mode != mode {
        return Err(Error::new(format!(
            "ERR CLIENT CACHING {choice} is only valid when tracking is enabled in {mode_name} mode."
        )));
    }
    tracking.is_inverted = true;
    client.output.reply.ok();
    Ok(())
}

fn tracking_info(engine: &mut Engine, id: ClientId) {
    let tracking = engine.clients[id].tracking.as_deref();
    let mut flags = vec![if tracking.is_some() { "on" } else { "off" }];
    if let Some(tracking) = tracking {
        flags.extend_from_slice(match (tracking.mode, tracking.is_inverted) {
            (TrackingMode::All, _) => &[],
            (TrackingMode::Broadcast, _) => &["bcast"],
            (TrackingMode::OptIn, false) => &["optin"],
            (TrackingMode::OptIn, true) => &["optin", "caching-yes"],
            (TrackingMode::OptOut, false) => &["optout"],
            (TrackingMode::OptOut, true) => &["optout", "caching-no"],
        });
        flags.extend(tracking.is_noloop.then_some("noloop"));
        let is_broken = tracking
            .redirect
            .is_some_and(|id| engine.clients.get(id).is_none_or(|it| !it.is_listening()));
        flags.extend(is_broken.then_some("broken_redirect"));
    }
    let client = &mut engine.clients[id];
    let (reply, tracking) = (&mut client.output.reply, client.tracking.as_deref());
    reply.map(3);
    reply.bulk(b"flags");
    reply.set(flags.len());
    flags.into_iter().for_each(|flag| reply.bulk(flag.as_bytes()));
    reply.bulk(b"redirect");
    reply.integer(redirect_number(tracking));
    reply.bulk(b"prefixes");
    reply.bulks(tracking.map_or(&[][..], |tracking| &tracking.prefixes).iter());
}

/// Returns the ID of the client that receives the invalidations, 0 for the client itself, or -1 if
/// tracking is off.
fn redirect_number(tracking: Option<&Tracking>) -> i64 {
    tracking.map_or(-1, |tracking| tracking.redirect.map_or(0, |id| id.number.cast_signed()))
}
