//! Checks that the committed code generated from `chat.proto` is up to date.

use ovid_proto::{REWRITE, generated, proto_folder};

#[test]
fn the_generated_rust_is_up_to_date() {
    let path = proto_folder().join("chat.rs");
    let wanted = generated();
    if std::env::var(REWRITE).is_ok_and(|said| said == "1") {
        std::fs::write(&path, &wanted).expect("it can be written");
    }
    let found = std::fs::read_to_string(&path).expect("it is there");
    assert!(
        found == wanted,
        "crates/services/chat/src/proto/chat.rs is not what chat.proto makes: run this test with {REWRITE}=1 and commit the file"
    );
}
