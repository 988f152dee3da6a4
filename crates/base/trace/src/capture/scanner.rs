//! Matches simple patterns in bytes, without backtracking.

use std::ops::RangeInclusive;

/// A position in some bytes. Each method advances over what it matches.
pub(super) struct Scanner<'a> {
    data: &'a [u8],
    pub(super) at: usize,
}

impl<'a> Scanner<'a> {
    pub(super) fn new(data: &'a [u8], at: usize) -> Self {
        Self { data, at }
    }

    pub(super) fn rest(&self) -> &'a [u8] {
        self.data.get(self.at..).unwrap_or_default()
    }

    /// The bytes between an earlier position and this one.
    pub(super) fn since(&self, start: usize) -> &'a [u8] {
        &self.data[start..self.at]
    }

    pub(super) fn literal(&mut self, text: &str) -> Option<&mut Self> {
        self.rest().strip_prefix(text.as_bytes())?;
        self.at += text.len();
        Some(self)
    }

    pub(super) fn one_of(&mut self, bytes: &[u8]) -> Option<u8> {
        Some(self.run(1..=1, |byte| bytes.contains(byte))?[0])
    }

    /// The longest run of matching bytes whose length is in `lengths`.
    pub(super) fn run(
        &mut self,
        lengths: RangeInclusive<usize>,
        fits: impl Fn(&u8) -> bool,
    ) -> Option<&'a [u8]> {
        let rest = self.rest();
        let length = rest.iter().take(*lengths.end()).take_while(|byte| fits(byte)).count();
        lengths.contains(&length).then(|| {
            self.at += length;
            &rest[..length]
        })
    }

    pub(super) fn take(&mut self, size: usize) -> Option<&'a [u8]> {
        let bytes = self.rest().get(..size)?;
        self.at += size;
        Some(bytes)
    }

    pub(super) fn array<const SIZE: usize>(&mut self) -> Option<[u8; SIZE]> {
        self.take(SIZE)?.try_into().ok()
    }

    pub(super) fn big_endian(&mut self, size: usize) -> Option<usize> {
        let push = |number: usize, &byte: &u8| Some(number.checked_mul(256)? | usize::from(byte));
        self.take(size)?.iter().try_fold(0, push)
    }

    /// A number in groups of seven bits, the lowest first.
    pub(super) fn varint(&mut self, size_max: usize) -> Option<u64> {
        let size = self.rest().iter().take(size_max).position(|&byte| byte < 0x80)? + 1;
        Some(self.take(size)?.iter().rfold(0, |number, byte| number << 7 | u64::from(byte & 0x7f)))
    }

    /// The bytes before the next zero byte.
    pub(super) fn c_string(&mut self) -> Option<&'a [u8]> {
        let string = self.run(0..=usize::MAX, |&byte| byte != 0)?;
        self.literal("\0").map(|_| string)
    }

    /// Skips any number of `bytes`.
    pub(super) fn skip(&mut self, bytes: &[u8]) -> &mut Self {
        self.run(0..=usize::MAX, |byte| bytes.contains(byte));
        self
    }

    /// One or more bytes other than ASCII white space.
    pub(super) fn word(&mut self, length_max: usize) -> Option<&'a [u8]> {
        self.run(1..=length_max, |byte| !SPACES.contains(byte))
    }

    /// The rest of a line that ends with CRLF.
    pub(super) fn line(&mut self, length_max: usize) -> Option<&'a [u8]> {
        let line = self.run(0..=length_max, |byte| !matches!(byte, b'\r' | b'\n'))?;
        self.literal("\r\n").map(|_| line)
    }

    pub(super) fn number(&mut self, digits: RangeInclusive<usize>, radix: u32) -> Option<usize> {
        let digits = self.run(digits, |&byte| char::from(byte).is_digit(radix))?;
        usize::from_str_radix(str::from_utf8(digits).ok()?, radix).ok()
    }
}

pub(super) const SPACES: &[u8] = b" \t\n\r\x0b\x0c";
