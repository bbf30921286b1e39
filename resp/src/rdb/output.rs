//! Writes lengths, strings and listpacks.

pub(super) fn put_length(out: &mut Vec<u8>, len: u64) {
    let bytes = len.to_be_bytes();
    match len {
        ..0x40 => out.push(bytes[7]),
        0x40..0x4000 => out.extend([0x40 | bytes[6], bytes[7]]),
        0x4000..=0xffff_ffff => out.extend([0x80].iter().chain(&bytes[4..])),
        _ => out.extend([0x81].iter().chain(&bytes)),
    }
}

pub(super) fn put_string(out: &mut Vec<u8>, string: &[u8]) {
    put_length(out, string.len() as u64);
    out.extend_from_slice(string);
}

/// Returns the bytes that follow an item of a listpack: its length, in groups of seven bits.
///
/// Redis 7 starts with a group of zeros if the length fills two or more groups with ones. Redis 8.8
/// and Valkey 9.1 omit that *padding*, and no server reads both forms.
pub(super) fn trailer(item_len: usize, is_padded: bool) -> impl Iterator<Item = u8> {
    let last = (item_len + usize::from(is_padded && item_len > 0x7f)).max(1).ilog2() / 7;
    (0..=last)
        .rev()
        .map(move |place| (item_len >> (7 * place)) as u8 & 0x7f | u8::from(place < last) << 7)
}

#[derive(Default)]
pub(super) struct Listpack {
    items: Vec<u8>,
    count: usize,
}

impl Listpack {
    pub(super) fn number(&mut self, number: u64) {
        match number {
            ..0x80 => self.item(&[number as u8], &[]),
            0x80..0x8000 => self.item(&[0xf1], &number.to_le_bytes()[..2]),
            _ => self.item(&[0xf4], &number.to_le_bytes()),
        }
    }

    pub(super) fn string(&mut self, string: &[u8]) {
        let [a, b, c, d] = (string.len() as u32).to_le_bytes();
        match string.len() {
            ..0x40 => self.item(&[0x80 | a], string),
            0x40..0x1000 => self.item(&[0xe0 | b, a], string),
            _ => self.item(&[0xf0, a, b, c, d], string),
        }
    }

    pub(super) fn finish(self) -> Vec<u8> {
        let (len, count) = (self.items.len() as u32 + 7, self.count.try_into().unwrap_or(u16::MAX));
        [&len.to_le_bytes()[..], &count.to_le_bytes(), &self.items, &[0xff]].concat()
    }

    fn item(&mut self, head: &[u8], body: &[u8]) {
        let len = head.len() + body.len();
        self.items.extend_from_slice(head);
        self.items.extend_from_slice(body);
        self.items.extend(trailer(len, true));
        self.count += 1;
    }
}
