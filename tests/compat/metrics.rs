//! Released metrics keep their names, types and labels.
//!
//! Tests in `weft-agent` and `weft-store` check that these two pages list exactly what is exported.

const RELEASED: &str = concat!(
    include_str!("b31bfee/metrics.txt"),
    include_str!("fc357ba/metrics.txt"),
    include_str!("03dc0ac/metrics.txt"),
    include_str!("714bcfd/metrics.txt")
);
const PAGES: [&str; 2] =
    [include_str!("../../docs/reference/metrics.md"), include_str!("../../docs/guide/stores.md")];

#[test]
fn released_metrics_are_still_exported() {
    let is_gone = |metric: &&str| !PAGES.iter().any(|page| page.contains(metric));
    assert_eq!(RELEASED.lines().filter(is_gone).collect::<Vec<_>>(), [""; 0]);
    assert_eq!(RELEASED.lines().count(), 100 + 181 + 5 + 2);
}
