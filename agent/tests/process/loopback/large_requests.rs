//! The largest body of each route costs memory and processor time in proportion to its size.

use crate::agents::Agent;
use crate::support::{loopback_agent, wait_for_agreement};

/// Just under the limit of a body.
const BYTES: usize = 4_190_000;
const MEMORY_GROWTH_MAX_KIB: u64 = 64 << 10;
/// In hundredths of a second. An unoptimised build needs under a tenth of this, whatever the load.
const TICKS_MAX: u64 = 500;

/// Bodies in which `@` stands for a long string, `#` for a long list and `%` for a large object.
const BODIES: &[(&str, &[&str])] = &[
    ("audit", &[r#""namespaces":#"#, r#""recheck_ms":#"#]),
    (
        "invalidate",
        &[
            r#""namespace":"n","keys":#"#,
            r#""namespace":"n","patterns":[@]"#,
            r#""namespace":"n","keys":["k"],"only_peers":#"#,
            r#""namespace":"n","keys":["k"],"only_regions":#"#,
        ],
    ),
    ("operations", &[r#""id":@"#, r#""wait":{"stage":"applied","timeout_ms":1,"regions":#}"#]),
    (
        "values/set",
        &[
            r#""namespace":"carts","key":"k","value":@"#,
            r#""namespace":"carts","key":"k","value":"","tags":#"#,
        ],
    ),
    ("values/delete", &[r#""namespace":"carts","keys":#"#]),
    (
        "trace",
        &[
            r#""namespace":"n","key":"k","after":{"lanes":%}"#,
            r#""namespace":"n","key":"k","after":{"lanes":{},"tags":#}"#,
        ],
    ),
    ("sinks/skip", &[r#""sink":"s","keys":#"#]),
    ("strong/txn", &[r#""namespace":"n","when":#"#, r#""namespace":"n","else":#"#]),
    ("strong/locks/acquire", &[r#""owner":"o","name":@"#]),
    ("strong/voters", &[r#""timeout_ms":1,"add":@"#]),
    ("log-level", &[r#""filter":@"#]),
    ("publish", &[r#""namespace":"n","key":"k","message":@"#]),
    ("lease", &[r#""namespace":"n","lifetime_ms":1,"name":@"#]),
    ("forget", &[r#""peer":@"#]),
    ("keys/add", &[r#""key":@"#]),
];

fn expand(template: &str) -> Vec<String> {
    let list =
        |item: &str| format!("[{}{item}]", format!("{item},").repeat(BYTES / (item.len() + 1)));
    let distinct =
        |suffix| Vec::from_iter((0..65_536).map(|n| format!("\"{n}\"{suffix}"))).join(",");
    let (mark, fillings) = match ['#', '%'].into_iter().find(|&mark| template.contains(mark)) {
        Some('#') => {
            ('#', vec![list("{}"), list("\"\""), list("1"), format!("[{}]", distinct(""))])
        }
        Some(mark) => (mark, vec![format!("{{{}}}", distinct(":{}"))]),
        None => ('@', vec![format!("\"{}\"", "a=info,".repeat(BYTES / 7))]),
    };
    fillings.iter().map(|filling| format!("{{{}}}", template.replace(mark, filling))).collect()
}

/// Returns the peak memory in KiB, and the user time.
fn usage(agent: &Agent) -> (u64, u64) {
    let number = |file: &str, after: &str, index| -> Option<u64> {
        let text = std::fs::read_to_string(format!("/proc/{}/{file}", agent.pid())).ok()?;
        text.split_once(after)?.1.split_whitespace().nth(index)?.parse().ok()
    };
    number("status", "VmHWM:", 0).zip(number("stat", ")", 11)).expect("the agent is running")
}

#[test]
fn largest_body_of_every_route_stays_within_the_caps() {
    let spec = loopback_agent("a").with("--replicated", "carts").with("--region", "eu");
    let agents = [Agent::start(spec.env([("WEFT_SEPARATE_REGIONS".to_owned(), "1".to_owned())]))];
    wait_for_agreement(&agents);
    let ([agent], (idle, _)) = (&agents, usage(&agents[0]));
    let table =
        include_str!("../../../src/http/routes/mod.rs").lines().filter(|it| it.contains("post("));
    let routes =
        Vec::from_iter(table.filter_map(|line| line.split('"').nth(1)?.strip_prefix("/v1/")));
    assert!(BODIES.iter().all(|(route, _)| routes.contains(route)), "{routes:?}");
    for route in routes {
        let templates = BODIES.iter().find(|(name, _)| *name == route);
        for template in templates.map_or(&["@:0"][..], |(_, templates)| templates) {
            for body in expand(template) {
                let (_, before) = usage(agent);
                let response = agent.request("POST", &format!("/v1/{route}"), &body);
                let ((peak, after), response) = (usage(agent), format!("{response:?}"));
                let cost = (peak - idle, after - before);
                let fits = cost.0 < MEMORY_GROWTH_MAX_KIB && cost.1 < TICKS_MAX;
                assert!(
                    fits && !response.contains("WouldBlock"),
                    "{route} {body:.80}: {cost:?}, {response:.200}"
                );
            }
        }
    }
}
