//! Generates the chat's Rust message types from `chat.proto`, and random messages for comparison with another
//! protobuf implementation.
//!
//! The tests of this package check three things against `chat.proto`: the servers' Rust code, the clients'
//! Python code, and the bytes that both encode. If [`REWRITE`] is set, outdated generated files are rewritten
//! instead.

mod random;

use std::path::{Path, PathBuf};

use prost_reflect::DescriptorPool;

pub use self::random::{Reach, random};

/// If this environment variable is `1`, the tests rewrite the generated files instead of comparing them.
pub const REWRITE: &str = "OVID_REWRITE";

/// The folder that contains `chat.proto` and the Rust code generated from it.
pub fn proto_folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../crates/services/chat/src/proto")
}

/// The descriptors of `chat.proto`, compiled without an external `protoc`.
pub fn descriptors() -> DescriptorPool {
    let set = protox::compile(["chat.proto"], [proto_folder()]).expect("chat.proto can be read");
    DescriptorPool::from_file_descriptor_set(set).expect("chat.proto is valid")
}

/// The expected contents of `crates/services/chat/src/proto/chat.rs`.
pub fn generated() -> String {
    let set = protox::compile(["chat.proto"], [proto_folder()]).expect("chat.proto can be read");
    let requests =
        set.file.into_iter().map(|file| (prost_build::Module::from_protobuf_package_name("chat"), file));
    let modules = prost_build::Config::new()
        .bytes(["."])
        .generate(requests.collect())
        .expect("Rust code can be generated");
    modules.into_values().collect()
}
