//! Compares the encoding with that of `prost`, the library that earlier versions used to write backups.

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;

use super::Message;
use crate::backup::objects::{Entries, Head, LogType, Manifest, Rows, TimedEntry};

/// Defines a message for prost. Its fields are given as `name: Type = (attributes)`.
macro_rules! former {
    ($name:ident { $($field:ident: $type:ty = ($($attribute:tt)+)),+ }) => {
        #[derive(prost::Message)]
        struct $name { $(#[prost($($attribute)+)] $field: $type),+ }
    };
}

former!(FormerEntries { entries: Vec<FormerEntry> = (message, repeated) });
former!(FormerEntry { term: u64 = (uint64), unix_ms: u64 = (uint64), record: Bytes = (bytes = "bytes") });
former!(FormerRows {
    keys: Vec<Bytes> = (bytes = "bytes", repeated),
    values: Vec<Bytes> = (bytes = "bytes", repeated)
});
former!(FormerManifest {
    term: u64 = (uint64),
    meta: Bytes = (bytes = "bytes"),
    kind: FormerType = (message, required)
});
former!(FormerType { agent: String = (string), is_replicated: bool = (bool) });
former!(LaterHead {
    index: u64 = (uint64),
    unix_ms: u64 = (uint64),
    a: f32 = (float),
    b: f64 = (double),
    c: String = (string)
});

fn assert_same<M: Message + PartialEq + std::fmt::Debug>(ours: M, former: &impl prost::Message) {
    let bytes = former.encode_to_vec();
    assert_eq!(ours.encode(), bytes);
    assert_eq!(M::decode(bytes.into()), Some(ours));
}

fn number() -> impl Strategy<Value = u64> {
    (any::<u64>(), 0..=64_u32).prop_map(|(number, shift)| number.checked_shr(shift).unwrap_or(0))
}

fn bytes() -> impl Strategy<Value = Bytes> {
    prop_oneof![Just(Vec::new()), vec(any::<u8>(), 0..200)].prop_map(Bytes::from)
}

proptest! {
    #[test]
    fn objects_have_the_bytes_of_earlier_versions(
        (term, unix_ms) in (number(), number()),
        (keys, values, meta) in (vec(bytes(), 0..3), vec(bytes(), 0..3), bytes()),
        (agent, is_replicated) in (".{0,3}", any::<bool>()),
    ) {
        let entries = keys.iter().cloned().map(|record| TimedEntry { term, unix_ms, record }).collect();
        let former = keys.iter().cloned().map(|record| FormerEntry { term, unix_ms, record }).collect();
        assert_same(Entries { entries }, &FormerEntries { entries: former });
        assert_same(Rows { keys: keys.clone(), values: values.clone() }, &FormerRows { keys, values });
        let log_type = LogType { agent: agent.clone(), is_replicated };
        let kind = FormerType { agent, is_replicated };
        assert_same(Manifest { term, meta: meta.clone(), log_type }, &FormerManifest { term, meta, kind });
        let mut head = LaterHead { index: term, unix_ms, ..LaterHead::default() };
        assert_same(Head { index: term, unix_ms }, &head);
        (head.a, head.b, head.c) = (1.0, 2.0, "unknown".into());
        let later = prost::Message::encode_to_vec(&head);
        assert_eq!(Head::decode(later.clone().into()), Some(Head { index: term, unix_ms }));
        assert_eq!(Head::decode(Bytes::from(later).slice(..prost::Message::encoded_len(&head) - 1)), None);
    }

    #[test]
    fn no_input_panics(bytes in bytes()) {
        let _ = (Entries::decode(bytes.clone()), Manifest::decode(bytes));
    }
}
