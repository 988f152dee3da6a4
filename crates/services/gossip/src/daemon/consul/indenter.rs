//! Indents valid JSON for `?pretty`, without parsing it, so that a long text can be done in parts.

#[derive(Default)]
pub(in crate::daemon) struct Indenter {
    text: Vec<u8>,
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
}

impl Indenter {
    pub(in crate::daemon) fn add(&mut self, json: &[u8]) {
        for &byte in json {
            if self.is_in_string {
                self.is_in_string = self.is_escaped || byte != b'"';
                self.is_escaped = !self.is_escaped && byte == b'\\';
            } else if byte.is_ascii_whitespace() {
                continue;
            } else {
                self.separate(byte);
            }
            self.text.push(byte);
        }
    }

    pub(in crate::daemon) fn finish(mut self) -> Vec<u8> {
        self.text.push(b'\n');
        self.text
    }

    /// Writes the white space before a byte that is not inside a string.
    fn separate(&mut self, byte: u8) {
        let (last, closes) = (self.text.last().copied(), matches!(byte, b']' | b'}'));
        self.depth = self.depth.saturating_sub(closes.into());
        if last == Some(b':') {
            self.text.push(b' ');
        } else if last == Some(b',') || matches!(last, Some(b'[' | b'{')) != closes {
            self.text.push(b'\n');
            self.text.resize(self.text.len() + 2 * self.depth, b' ');
        }
        self.depth += usize::from(matches!(byte, b'[' | b'{'));
        self.is_in_string = byte == b'"';
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_in_parts_is_indented_as_serde_does_it() {
        let value = serde_json::json!([{"a": [], "b\\": "\"[, :", "c": {"d": [1, null, {}]}}, true]);
        let mut indenter = Indenter::default();
        value.to_string().as_bytes().chunks(1).for_each(|part| indenter.add(part));
        assert_eq!(String::from_utf8(indenter.finish()).unwrap(), format!("{value:#}\n"));
    }
}
