//! Checks through a client that a converged database is one that Redis could hold.

use super::super::checkers::Property;
use super::super::cluster::{Cluster, Dump};
use super::super::value::Value;

/// Returns a violation if an agent miscounts its keys, or if changing a key changes another.
///
/// No key may be about to expire. The check changes the data.
pub(in crate::engine::simulation) fn check_validity(
    cluster: &mut Cluster,
) -> Option<(Property, String)> {
    let result = check_counts(cluster).and_then(|()| check_independence(cluster));
    result.err().map(|evidence| (Property::Valid, evidence))
}

fn check_counts(cluster: &mut Cluster) -> Result<(), String> {
    for agent in cluster.agents() {
        let replies = cluster.pipeline(agent, &["KEYS *", "SCAN 0 COUNT 1000000", "DBSIZE"]);
        let [Value::Array(keys), Value::Array(page), Value::Integer(size)] = &replies[..] else {
            return Err(format!("{agent:?} does not list its keys: {replies:?}"));
        };
        let (listed, scanned) = (keys.len(), page[1].items().len());
        if listed != scanned || listed as i64 != *size {
            return Err(format!(
                "{agent:?} lists {listed} keys, scans {scanned} and counts {size}"
            ));
        }
    }
    Ok(())
}

/// Deletes every third collection, and adds each other's name to it as an element.
fn check_independence(cluster: &mut Cluster) -> Result<(), String> {
    let agent = cluster.agents()[0];
    let dump = |cluster: &mut Cluster| cluster.dump(agent).ok_or("the agent refuses reads");
    let (before, mut expected, mut commands) = (dump(cluster)?, Dump::new(), Vec::new());
    let collections = before.iter().filter(|(_, (kind, _))| kind != "string");
    for (index, (key, (kind, items))) in collections.enumerate() {
        let (command, added): (_, &[&str]) = match kind.as_str() {
            _ if items.is_empty() => return Err(format!("{key} is an empty {kind}")),
            _ if index % 3 == 2 => {
                commands.push(format!("DEL {key}"));
                continue;
            }
            "hash" => (format!("HSET {key} {key} 1"), &[key, "1"]),
            "set" => (format!("SADD {key} {key}"), &[key]),
            "list" => (format!("RPUSH {key} {key}"), &[key]),
            "zset" => (format!("ZADD {key} 1 {key}"), &[key, "1"]),
            _ => return Err(format!("{key} has the type {kind}")),
        };
        commands.push(command);
        let items = items.iter().cloned().chain(added.iter().map(|&text| text.into()));
        expected.insert(key.clone(), (kind.clone(), items.collect()));
    }
    cluster.pipeline(agent, &commands);
    let mut after = dump(cluster)?;
    after.retain(|_, (kind, _)| kind != "string");
    after.values_mut().chain(expected.values_mut()).for_each(|(_, items)| items.sort());
    match expected.keys().chain(after.keys()).find(|&key| expected.get(key) != after.get(key)) {
        Some(key) => Err(format!("{key} is {:?}, not {:?}", after.get(key), expected.get(key))),
        None => Ok(()),
    }
}
