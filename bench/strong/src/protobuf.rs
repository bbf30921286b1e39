//! The two field types of Protocol Buffers that etcd's messages use: integers and byte strings.

const VARINT: u64 = 0;
const LENGTH_DELIMITED: u64 = 2;

/// An encoded message.
#[derive(Default)]
pub(crate) struct Message(pub(crate) Vec<u8>);

impl Message {
    pub(crate) fn number(self, field: u64, value: u64) -> Self {
        self.varint(field << 3 | VARINT).varint(value)
    }

    pub(crate) fn bytes(self, field: u64, value: &[u8]) -> Self {
        let mut message = self.varint(field << 3 | LENGTH_DELIMITED).varint(value.len() as u64);
        message.0.extend_from_slice(value);
        message
    }

    fn varint(mut self, mut value: u64) -> Self {
        while value >= 0x80 {
            self.0.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.0.push(value as u8);
        self
    }
}

pub(crate) fn number_field(message: &[u8], field: u64) -> Option<u64> {
    find(message, field << 3 | VARINT).map(|(number, _)| number)
}

pub(crate) fn bytes_field(message: &[u8], field: u64) -> Option<&[u8]> {
    find(message, field << 3 | LENGTH_DELIMITED).map(|(_, bytes)| bytes)
}

/// Returns the integer or length of the first field with this tag, and its bytes.
fn find(mut message: &[u8], wanted: u64) -> Option<(u64, &[u8])> {
    loop {
        let (tag, number) = (take_varint(&mut message)?, take_varint(&mut message)?);
        let bytes = match tag & 7 {
            VARINT => &[],
            LENGTH_DELIMITED => message.split_off(..usize::try_from(number).ok()?)?,
            _ => return None,
        };
        if tag == wanted {
            return Some((number, bytes));
        }
    }
}

fn take_varint(input: &mut &[u8]) -> Option<u64> {
    let last = input.iter().position(|byte| byte & 0x80 == 0)?;
    let bytes = input.split_off(..=last)?;
    Some(bytes.iter().rev().fold(0, |value, byte| value << 7 | u64::from(byte & 0x7f)))
}
