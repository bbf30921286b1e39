//! Single cases of the pipe's rules. `sim::regions` runs pipes under random faults.

use super::*;

const NOW: Duration = Duration::ZERO;
const WINDOW: usize = 8;
const DIALLER: PipeId = PipeId::new(1).unwrap();
const LISTENER: PipeId = PipeId::new(2).unwrap();
const OTHER: PipeId = PipeId::new(3).unwrap();

fn pass_control(now: Duration, from: &mut Pipe, to: &mut Pipe) {
    to.handle_message(now, from.poll_control(now).expect("a message is due"));
}

fn connected() -> (Pipe, Pipe) {
    let mut dialler = Pipe::new(DIALLER, None, WINDOW, NOW);
    assert_eq!(dialler.poll_control(NOW), Some(Message::Open { from: DIALLER }));
    let mut listener = Pipe::new(LISTENER, Some(DIALLER), WINDOW, NOW);
    pass_control(NOW, &mut listener, &mut dialler);
    pass_control(NOW, &mut dialler, &mut listener);
    (dialler, listener)
}

fn write(from: &mut Pipe, to: &mut Pipe, bytes: &[u8]) -> usize {
    from.write(NOW, bytes, |message| {
        to.handle_message(NOW, message);
        true
    })
}

fn read(pipe: &mut Pipe) -> Vec<u8> {
    let mut byte = [0];
    std::iter::from_fn(|| (pipe.read(&mut byte) == 1).then_some(byte[0])).collect()
}

#[test]
fn keepalive_replaces_lost_credit() {
    let (mut dialler, mut listener) = connected();
    assert_eq!(write(&mut dialler, &mut listener, b"0123456789"), WINDOW);
    assert_eq!(read(&mut listener), b"01234567");
    assert!(listener.poll_control(NOW).is_some());
    assert_eq!(write(&mut dialler, &mut listener, b"89"), 0);
    pass_control(KEEPALIVE_INTERVAL, &mut listener, &mut dialler);
    assert_eq!(write(&mut dialler, &mut listener, b"89"), 2);
    assert_eq!(read(&mut listener), b"89");
}

#[test]
fn keepalive_reveals_a_lost_last_message() {
    let (mut dialler, mut listener) = connected();
    write(&mut dialler, &mut listener, b"ab");
    assert_eq!(dialler.write(NOW, b"lost", |_| true), 4);
    pass_control(KEEPALIVE_INTERVAL, &mut dialler, &mut listener);
    assert_eq!((read(&mut listener), listener.end()), (b"ab".to_vec(), Some(End::Gap)));
    pass_control(KEEPALIVE_INTERVAL, &mut listener, &mut dialler);
    assert_eq!((dialler.end(), dialler.poll_control(SILENCE_TIMEOUT)), (Some(End::Closed), None));
}

#[test]
fn refused_message_leaves_no_gap() {
    let (mut dialler, mut listener) = connected();
    assert_eq!(dialler.write(NOW, b"ab", |_| false), 0);
    write(&mut dialler, &mut listener, b"ab");
    assert_eq!((read(&mut listener), listener.end()), (b"ab".to_vec(), None));
}

#[test]
fn messages_of_other_pipes_are_ignored() {
    let (_, mut listener) = connected();
    for (from, to) in [(OTHER, LISTENER), (DIALLER, OTHER)] {
        listener.handle_message(NOW, Message::Data { from, to, offset: 0, limit: 0, bytes: b"x" });
        listener.handle_message(NOW, Message::Close { from, to });
    }
    assert_eq!((read(&mut listener), listener.end()), (Vec::new(), None));
}

#[test]
fn impossible_data_ends_the_pipe_and_is_not_stored() {
    for (offset, end) in [(0, End::Overrun), (u64::MAX, End::Gap)] {
        let (_, mut listener) = connected();
        let (from, to, bytes) = (DIALLER, LISTENER, &[0; WINDOW + 1]);
        listener.handle_message(NOW, Message::Data { from, to, offset, limit: u64::MAX, bytes });
        assert_eq!((read(&mut listener), listener.end()), (Vec::new(), Some(end)));
    }
}
