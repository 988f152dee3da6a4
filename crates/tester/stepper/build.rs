//! Compiles `src/guest.rs`, the code that runs inside a stepped program, into a flat binary.

use std::path::PathBuf;
use std::process::Command;
use std::{env, fs};

/// `shared::CODE`, and one segment without the headers that a loader would need.
const SCRIPT: &str = "SECTIONS {
    . = 0x70010000;
    .text : { KEEP(*(.entries)) *(.text .text.* .rodata .rodata.* .got .got.*) }
    /DISCARD/ : { *(.eh_frame* .gcc_except_table* .note.* .comment) }
}";

fn main() {
    for path in ["src/errno.rs", "src/guest.rs", "src/guest", "src/shared.rs", "src/shared"] {
        println!("cargo::rerun-if-changed={path}");
    }
    let variable = |name| env::var(name).expect("Cargo sets the variable");
    let is_supported = variable("CARGO_CFG_TARGET_OS") == "linux"
        && variable("CARGO_CFG_TARGET_ENV") == "gnu"
        && matches!(&*variable("CARGO_CFG_TARGET_ARCH"), "x86_64" | "aarch64");
    if !is_supported {
        return;
    }
    let (folder, target) = (PathBuf::from(variable("OUT_DIR")), variable("TARGET"));
    fs::write(folder.join("guest.ld"), SCRIPT).expect("the folder is writable");
    let mut command = Command::new(variable("RUSTC"));
    command.args(["src/guest.rs", "--edition=2024", "--target", &target, "-o"]).arg(folder.join("guest.elf"));
    let options = "opt-level=3 panic=abort lto=fat relocation-model=static link-arg=-nostartfiles \
                   link-arg=-static link-arg=-T";
    command.args(options.split(' ').map(|option| format!("-C{option}")));
    command.arg(format!("-Clink-arg={}", folder.join("guest.ld").display()));
    // A linker that the user has chosen for speed may not understand the script.
    let linker = env::var("RUSTC_LINKER").ok().filter(|_| target != variable("HOST"));
    command.args(linker.map(|linker| format!("-Clinker={linker}")));
    assert!(command.status().is_ok_and(|status| status.success()), "{command:?} has failed");
    let file = fs::read(folder.join("guest.elf")).expect("the compiler has written it");
    fs::write(folder.join("guest"), first_section(&file)).expect("the folder is writable");
}

/// See `elf(5)`. The section with the number 0 is empty.
fn first_section(file: &[u8]) -> &[u8] {
    let word =
        |at: usize| usize::try_from(u64::from_le_bytes(file[at..].as_chunks().0[0])).expect("it is small");
    let header = word(0x28) + 64;
    assert_eq!(word(header + 16), 0x7001_0000, "the linker has followed the script");
    &file[word(header + 24)..][..word(header + 32)]
}
