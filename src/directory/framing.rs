//! Rejects decompression bombs and [invalid deltas](super::delta) before they reach chitchat.
//!
//! Chitchat limits each compressed block to 64 KiB but does not limit the number of blocks, and a
//! block of zeros compresses to a dozen bytes. This check walks the framing (a node digest, then
//! length-prefixed blocks), and decompresses a limited number of blocks.

/// Maximum blocks per message. Chitchat's sender fills blocks of 16 KiB, so 256 blocks allow 4 MiB
/// of metadata in one 64 KiB message. A malicious message decompresses to at most 16 MiB.
const BLOCKS_MAX: usize = 256;

const MAGIC: [u8; 2] = 45_139_u16.to_le_bytes();
const VERSION: u8 = 0;
pub(super) const SYN: u8 = 0;
pub(super) const SYN_ACK: u8 = 1;
const ACK: u8 = 2;
const BAD_CLUSTER: u8 = 3;
/// Size of a node's heartbeat, last garbage-collected version and maximum version.
const NODE_DIGEST_BYTES: usize = 3 * 8;

/// Returns `true` if the message has valid chitchat framing and is within the block limit.
pub(super) fn is_valid(message: &[u8]) -> bool {
    check_framing(message).is_some()
}

fn check_framing(message: &[u8]) -> Option<()> {
    let (&[m0, m1, version, kind], mut rest) = message.split_first_chunk::<4>()?;
    if [m0, m1] != MAGIC || version != VERSION {
        return None;
    }
    match kind {
        SYN => {
            skip_digest(&mut rest)?;
            skip_string(&mut rest)?;
        }
        SYN_ACK => {
            skip_digest(&mut rest)?;
            check_blocks(&mut rest)?;
        }
        ACK => check_blocks(&mut rest)?,
        BAD_CLUSTER => {}
        _ => return None,
    }
    rest.is_empty().then_some(())
}

fn skip(rest: &mut &[u8], len: usize) -> Option<()> {
    *rest = rest.get(len..)?;
    Some(())
}

fn read_u8(rest: &mut &[u8]) -> Option<u8> {
    let (&first, tail) = rest.split_first()?;
    *rest = tail;
    Some(first)
}

fn read_len(rest: &mut &[u8]) -> Option<usize> {
    let (&bytes, tail) = rest.split_first_chunk::<2>()?;
    *rest = tail;
    Some(usize::from(u16::from_le_bytes(bytes)))
}

fn skip_string(rest: &mut &[u8]) -> Option<()> {
    let len = read_len(rest)?;
    skip(rest, len)
}

fn skip_digest(rest: &mut &[u8]) -> Option<()> {
    for _ in 0..read_len(rest)? {
        // Chitchat panics when it sends a node whose name nearly fills a block.
        let name_len = read_len(rest).filter(|&len| len <= usize::from(u8::MAX))?;
        skip(rest, name_len)?;
        skip(rest, 8)?; // generation
        let address_len = match read_u8(rest)? {
            4 => 4,
            6 => 16,
            _ => return None,
        };
        skip(rest, address_len + 2)?;
        skip(rest, NODE_DIGEST_BYTES)?;
    }
    Some(())
}

fn check_blocks(rest: &mut &[u8]) -> Option<()> {
    let mut operations = Vec::new();
    for _ in 0..=BLOCKS_MAX {
        let kind = read_u8(rest)?;
        if kind == 0 {
            return super::delta::is_valid(&operations).then_some(());
        }
        let len = read_len(rest)?;
        let block = rest.split_off(..len)?;
        match kind {
            1 => operations.extend(zstd::bulk::decompress(block, u16::MAX.into()).ok()?),
            2 => operations.extend(block),
            _ => return None,
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn ack_with_blocks(blocks: usize) -> Vec<u8> {
        let mut message = vec![MAGIC[0], MAGIC[1], VERSION, ACK];
        for _ in 0..blocks {
            message.extend_from_slice(&[2, 0, 0]);
        }
        message.push(0);
        message
    }

    #[test]
    fn block_limit_is_enforced() {
        assert!(is_valid(&ack_with_blocks(0)));
        assert!(is_valid(&ack_with_blocks(BLOCKS_MAX)));
        assert!(!is_valid(&ack_with_blocks(BLOCKS_MAX + 1)));
    }

    #[test]
    fn invalid_framing_is_rejected() {
        assert!(!is_valid(b""));
        assert!(!is_valid(&[MAGIC[0], MAGIC[1], 1, BAD_CLUSTER]), "unknown version");
        assert!(!is_valid(&[MAGIC[0], MAGIC[1], VERSION, 9]), "unknown message kind");
        assert!(!is_valid(&[MAGIC[0], MAGIC[1], VERSION, BAD_CLUSTER, 0]), "trailing bytes");
        assert!(!is_valid(&[MAGIC[0], MAGIC[1], VERSION, SYN, 255, 255]), "truncated digest");
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let mut message = vec![MAGIC[0], MAGIC[1], VERSION];
            message.extend(bytes);
            let _ = (is_valid(&message), crate::directory::delta::is_valid(&message[3..]));
        }
    }
}
