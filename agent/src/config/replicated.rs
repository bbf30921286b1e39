//! The items of the `replicated` setting: a namespace, followed by options separated by spaces.
//!
//! Names cannot contain spaces, so an item without options is always a plain namespace.

use weft::text::excerpt;

use super::error::ConfigError;
use super::schema::Sourced;
use super::value;
use crate::http::{Conflicts, NamespaceSpec};

/// The library's limit on the name of a codec or resolver.
const NAME_BYTES_MAX: usize = 32;

/// Validates an item, and returns it with single spaces between its words.
pub(super) fn normalize(text: &str) -> Result<String, String> {
    parse(text)?;
    Ok(text.split_whitespace().collect::<Vec<_>>().join(" "))
}

/// Returns the namespaces of validated `items`, followed by the Redis `databases`.
///
/// A namespace can be both. It then appears once, with the codec of its database; [`validate`]
/// rejects any other option.
pub(super) fn namespaces(items: &[String], databases: &[NamespaceSpec]) -> Vec<NamespaceSpec> {
    let is_database = |spec: &NamespaceSpec| databases.iter().any(|other| other.name == spec.name);
    specs(items).filter(|spec| !is_database(spec)).chain(databases.iter().cloned()).collect()
}

/// Rejects options that contradict each other or a Redis database. An option that a comma has turned
/// into a namespace is an error if it names a region, and otherwise a warning.
pub(super) fn validate(
    items: &Sourced<Vec<String>>,
    databases: &[NamespaceSpec],
) -> Result<Option<String>, ConfigError> {
    let reject = |problem| Err(ConfigError::BadValue { origin: items.origin.clone(), problem });
    let specs: Vec<_> = specs(&items.value).collect();
    for (index, spec) in specs.iter().enumerate() {
        let name = &spec.name;
        if specs[..index].iter().any(|other| other.name == *name && other != spec) {
            return reject(format!("{name} is listed twice with different options: remove one"));
        }
        let Some(number) = databases.iter().position(|database| database.name == *name) else {
            continue;
        };
        if spec.conflicts != Conflicts::Overwrite {
            return reject(format!(
                "{name} cannot be causal, because it stores Redis database {number} and Redis \
                 clients cannot read siblings: use another namespace, or move the database with \
                 --resp-database"
            ));
        }
        if !spec.regions.is_empty() {
            return reject(format!(
                "{name} cannot be limited to regions, because it stores Redis database {number}: \
                 use another namespace, or leave it out of --carry to keep it in this region"
            ));
        }
        if spec.codec != databases[number].codec && spec.codec != NamespaceSpec::raw(name).codec {
            return reject(format!(
                "{name} stores Redis database {number}, which has another codec: set \
                 --resp-database {number}={name}:{}",
                spec.codec
            ));
        }
    }
    // Ignoring a limit would let the values leave their regions.
    if let Some(item) = items.value.iter().find(|it| is_region_option(it)) {
        return reject(format!(
            "{item} is read as a namespace, so it limits nothing: separate an option from its \
             namespace by a space, as in 'carts {item}', or write '{item} codec=raw' if it is one"
        ));
    }
    let is_option = |name: &str| name == "causal" || name.split_once('=').is_some_and(is_known);
    let is_stray = |name: &str| is_option(name) && !name.starts_with("region=");
    let stray = specs.windows(2).find(|pair| is_stray(&pair[1].name));
    Ok(stray.map(|pair| {
        let (origin, previous, name) = (&items.origin, &pair[0].name, &pair[1].name);
        format!("{origin}: {name} is read as a namespace; for an option, write '{previous} {name}'")
    }))
}

/// Warns of `orders region=eu,uk`. `items` are the parts of one comma-separated value.
pub(super) fn comma_warning(items: &[String]) -> Option<String> {
    items.windows(2).find_map(|pair| {
        let (_, last) = pair[0].rsplit_once(char::is_whitespace)?;
        let next = pair[1].split_whitespace().next()?.escape_debug();
        (last.starts_with("region=") && !pair[1].contains("region=")).then(|| {
            format!(
                "{next} is read as a namespace; for a region, write '{} region={next}', and \
                 otherwise list it first",
                pair[0].escape_debug()
            )
        })
    })
}

/// Checks that each namespace with regions names this peer's `region`, which is `None` unless it
/// has a separate mesh.
pub(super) fn check_regions(
    items: &Sourced<Vec<String>>,
    region: Option<&str>,
) -> Result<(), ConfigError> {
    let is_outside = |spec: &NamespaceSpec| {
        !spec.regions.is_empty() && region.is_none_or(|region| !spec.regions.contains(region))
    };
    let Some(NamespaceSpec { name, .. }) = specs(&items.value).find(is_outside) else {
        return Ok(());
    };
    let problem = match region {
        Some(region) => format!(
            "{name} is limited to other regions than this peer's: remove the namespace here, or add \
             the option region={region} on all replicas; each region needs its own region=NAME"
        ),
        None => format!(
            "{name} can be limited to regions only if each has its own mesh: add --region and \
             --separate-regions on every peer"
        ),
    };
    Err(ConfigError::BadValue { origin: items.origin.clone(), problem })
}

fn is_region_option(item: &str) -> bool {
    let mut words = item.split(' ');
    let is_limit = |word: &str| word.starts_with("region=") || word.starts_with("regions=");
    words.next().is_some_and(is_limit) && !words.any(|word| word.starts_with("codec="))
}

fn is_known((option, _): (&str, &str)) -> bool {
    matches!(option, "resolver" | "codec" | "region")
}

fn specs(items: &[String]) -> impl Iterator<Item = NamespaceSpec> {
    items.iter().map(|item| parse(item).expect("invariant: items are validated on load"))
}

/// Parses `NAMESPACE [causal] [resolver=NAME] [codec=NAME] [region=NAME]...`, in any order.
fn parse(text: &str) -> Result<NamespaceSpec, String> {
    let mut words = text.split_whitespace();
    let mut spec = NamespaceSpec::raw(&value::namespace(words.next().unwrap_or_default())?);
    let (mut resolver, mut codec) = (None, None);
    for word in words {
        match word.split_once('=') {
            None if word == "causal" => spec.conflicts = Conflicts::Siblings,
            Some((option @ "resolver", name)) => set_name(&mut resolver, option, name)?,
            Some((option @ "codec", name)) => set_name(&mut codec, option, name)?,
            Some(("region", name)) if !name.is_empty() => {
                spec.regions.insert(value::label(name)?.to_string());
            }
            _ => {
                return Err(format!(
                    "{} is not an option of the namespace {}: use causal, resolver=NAME, \
                     codec=NAME or region=NAME, and separate namespaces by commas",
                    excerpt(word),
                    spec.name
                ));
            }
        }
    }
    spec.conflicts = resolver.map_or(spec.conflicts, Conflicts::Resolver);
    spec.codec = codec.unwrap_or(spec.codec);
    Ok(spec)
}

/// Stores the value of an option that names a codec or resolver.
fn set_name(slot: &mut Option<String>, option: &str, name: &str) -> Result<(), String> {
    if !(1..=NAME_BYTES_MAX).contains(&name.len()) || name.contains(char::is_control) {
        return Err(format!(
            "{} is not the name of a {option}: write {option}=NAME without spaces, with the name \
             of 1 to {NAME_BYTES_MAX} bytes that the other replicas use",
            excerpt(name)
        ));
    }
    match slot.replace(name.to_owned()) {
        Some(_) => Err(format!("a namespace has one {option}: remove one {option}=NAME")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::schema::SettingSource;

    fn check(items: &[&str], databases: &[NamespaceSpec]) -> Result<Option<String>, String> {
        let value = items.iter().map(|item| normalize(item)).collect::<Result<_, _>>()?;
        let items = Sourced { value, origin: SettingSource::Default };
        let regions = check_regions(&items, Some("eu"));
        regions.and_then(|()| validate(&items, databases)).map_err(|error| error.to_string())
    }

    #[test]
    fn options_select_causality_resolver_and_codec() {
        assert_eq!(parse("a=b:causal"), Ok(NamespaceSpec::raw("a=b:causal")));
        assert_eq!(parse("carts causal").unwrap().conflicts, Conflicts::Siblings);
        for text in ["carts resolver=union codec=json", "carts codec=json resolver=union causal"] {
            let spec = parse(text).unwrap();
            assert_eq!((&*spec.name, &*spec.codec), ("carts", "json"));
            assert_eq!(spec.conflicts, Conflicts::Resolver("union".to_owned()));
        }
        assert_eq!(normalize(" carts \t causal\u{a0}").unwrap(), "carts causal");
    }

    #[test]
    fn invalid_options_are_rejected_with_a_remedy() {
        let long = format!("carts codec={}", "x".repeat(NAME_BYTES_MAX + 1));
        for (items, words) in [
            (&["carts users"][..], "separate namespaces by commas"),
            (&["carts casual"], "use causal"),
            (&["carts resolver= union"], "write resolver=NAME without spaces"),
            (&[&long], "1 to 32 bytes"),
            (&["carts resolver=a resolver=b"], "one resolver"),
            (&["carts", "carts causal"], "listed twice"),
            (&["carts region="], "region=NAME"),
            (&["carts region=us", "eu"], "each region needs its own"),
            (&[" "], "namespace"),
        ] {
            let error = check(items, &[]).unwrap_err();
            assert!(error.contains(words), "{items:?}: {error}");
        }
        assert_eq!(check(&["carts causal", "carts  causal"], &[]), Ok(None));
    }

    #[test]
    fn regions_are_unordered_and_need_separate_meshes() {
        let value = ["carts region=us region=eu", "carts region=eu region=us"];
        assert_eq!(check(&value, &[]), Ok(None));
        let items =
            Sourced { value: value.map(String::from).into(), origin: SettingSource::Default };
        assert!(
            check_regions(&items, None).unwrap_err().to_string().contains("--separate-regions")
        );
    }

    #[test]
    fn region_after_a_comma_is_an_error_unless_it_is_marked_as_a_namespace() {
        for items in [["c", "region=eu"], ["region=eu", "c"], ["c causal", "regions=eu causal"]] {
            assert!(check(&items, &[]).unwrap_err().contains("limits nothing"), "{items:?}");
        }
        assert_eq!(check(&["c", "region=eu codec=raw"], &[]), Ok(None));
    }

    #[test]
    fn option_after_a_comma_is_a_warning() {
        for option in ["causal", "resolver=union"] {
            let warning = check(&["carts", option], &[]).unwrap().unwrap();
            assert!(warning.contains(&format!("'carts {option}'")), "{warning}");
        }
    }

    #[test]
    fn redis_database_keeps_its_codec_and_cannot_be_causal() {
        let users = NamespaceSpec { codec: "json".to_owned(), ..NamespaceSpec::raw("users") };
        let databases = [NamespaceSpec::raw("redis0"), users.clone()];
        assert_eq!(namespaces(&["users".to_owned()], &databases), [databases[0].clone(), users]);
        assert_eq!(check(&["users", "carts causal"], &databases), Ok(None));
        for (item, words) in [
            ("redis0 causal", "Redis database 0"),
            ("users resolver=union", "Redis database 1"),
            ("users region=eu", "cannot be limited to regions"),
            ("users codec=postcard", "1=users:postcard"),
        ] {
            assert!(check(&[item], &databases).unwrap_err().contains(words), "{item}");
        }
    }
}
