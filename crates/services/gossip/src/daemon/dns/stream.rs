//! DNS over TCP: each message has a two-byte length prefix (RFC 1035, section 4.2.2).

/// Splits the bytes of one connection into DNS messages.
#[derive(Debug, Default)]
pub(crate) struct Questions {
    /// An incomplete message. Never longer than one message plus its prefix.
    rest: Vec<u8>,
}

impl Questions {
    /// Appends `bytes` and returns the messages that are now complete.
    pub(crate) fn read(&mut self, bytes: &[u8]) -> Vec<Vec<u8>> {
        self.rest.extend_from_slice(bytes);
        let mut messages = Vec::new();
        let mut start = 0;
        while let [high, low, rest @ ..] = &self.rest[start..]
            && let Some(message) = rest.get(..usize::from(u16::from_be_bytes([*high, *low])))
        {
            messages.push(message.to_vec());
            start += 2 + message.len();
        }
        self.rest.drain(..start);
        messages
    }
}

/// Adds the length prefix to a response.
pub(crate) fn framed(answer: &[u8]) -> Vec<u8> {
    let length = u16::try_from(answer.len()).expect("answers have at most 65535 bytes");
    [&length.to_be_bytes(), answer].concat()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn messages_arrive_whole_however_the_stream_is_cut(
            messages in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..40), 0..6),
            cut in 1usize..20,
        ) {
            let stream: Vec<u8> = messages.iter().flat_map(|message| framed(message)).collect();
            let mut questions = Questions::default();
            let read: Vec<Vec<u8>> = stream.chunks(cut).flat_map(|part| questions.read(part)).collect();
            prop_assert_eq!(read, messages);
            prop_assert!(questions.rest.is_empty());
        }
    }
}
