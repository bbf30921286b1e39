//! Tests of two live processes that have the same name.

use super::*;

#[test]
fn duplicate_name_is_resolved_by_renaming_one_process() {
    let mut net = joined_mesh(71, 3);
    let mut duplicate = config(3, 50);
    duplicate.name = config(2, 1).name;
    net.start(3, duplicate, &[addr(0)]);
    // Publish enough to fill any send window that receives no acknowledgements.
    for round in 0..2_000 {
        for index in 0..4 {
            (0..100).for_each(|n| net.enqueue(index, round * 100 + n));
            net.drive(index);
        }
        net.run_for(Duration::from_millis(1));
    }
    net.wait_until("converged", 10 * SECOND, |net| {
        net.live().all(|index| net.peer(index).queue.is_empty())
            && net.all_agree_on_members()
            && net.converged()
    });
    let names = [2, 3].map(|index| net.peer(index).node.config().name.to_string());
    // The older process is renamed, unless it first sees the other's stream and mistakes it for a
    // generation of its own.
    let numbered = names.iter().filter(|name| name.starts_with("peer-2~")).count();
    assert!(numbered == 1 && names.iter().any(|name| name == "peer-2"), "{names:?}");
    let head = |index| {
        let own =
            net.peer(index).node.streams().find(|stream| stream.origin == origin(&net, index));
        own.map(|stream| stream.head)
    };
    assert!(
        [2, 3].iter().all(|&index| head(index) > Some(Seq(0))),
        "both processes keep publishing"
    );
    // Only the joining peer flushed.
    assert!((0..3).all(|index| net.peer(index).flushes.is_empty()));
    net.run_for(5 * SECOND);
    let now = net.now;
    let lag =
        |index| now.saturating_since(net.horizon(index).expect("the watermark should be proven"));
    assert!((0..4).all(|index| lag(index) < SECOND), "watermarks should advance");
}

#[test]
fn numbered_name_is_valid_at_any_length() {
    for length in [1, 55, 56, 64] {
        let name = PeerName::new("n".repeat(length)).unwrap();
        let numbered = name.numbered(0x12ab);
        assert!(numbered.as_str().ends_with("~000012ab"));
        assert_eq!(PeerName::new(numbered.as_str()), Ok(numbered));
    }
}
