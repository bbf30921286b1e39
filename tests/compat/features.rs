//! Released Cargo features still exist, and enable the features that they did.

use toml::{Table, Value};

/// Each line has a package's directory, a feature, and the package's features that it enables.
const RELEASED: &str = concat!(
    include_str!("b31bfee/features.txt"),
    include_str!("fc357ba/features.txt"),
    include_str!("03dc0ac/features.txt"),
    include_str!("714bcfd/features.txt")
);

fn enables(features: &Value, feature: &str, wanted: &str) -> bool {
    let Some(Value::Array(enabled)) = features.get(feature) else { return false };
    feature == wanted
        || enabled.iter().filter_map(Value::as_str).any(|next| enables(features, next, wanted))
}

#[test]
fn released_features_enable_what_they_did() {
    for line in RELEASED.lines() {
        let words: Vec<_> = line.split(' ').collect();
        let path = format!("{}/../../{}/Cargo.toml", env!("CARGO_MANIFEST_DIR"), words[0]);
        let manifest: Table = std::fs::read_to_string(path).unwrap().parse().unwrap();
        for wanted in &words[1..] {
            assert!(enables(&manifest["features"], words[1], wanted), "{line}: {wanted} is gone");
        }
    }
}
