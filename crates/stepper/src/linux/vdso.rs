//! A replacement for the kernel's vDSO, the small library through which programs read the clock.
//!
//! Its `clock_gettime`, `gettimeofday` and `time` read the virtual clock from memory that is shared with the
//! stepper. That avoids a ptrace stop for the most frequent calls. When a budget of reads is used up, they
//! make a real system call, so that a thread that polls the clock still yields to the others.
//!
//! Reads within the budget take no time, so that a log line with a timestamp does not change a run. Only the
//! calendar moves on with each read, because programs make unique ids from it.

/// The value of the monotonic clocks at virtual time 0.
pub(super) const BOOT_NS: u64 = 1_000_000_000_000;
/// The virtual time that a call takes. It is not round, so that the last digits of timestamps vary.
pub(super) const TICK_NS: u64 = 1013;

/// The image holds the virtual time in nanoseconds, the remaining budget, the virtual time of the last
/// reading of the calendar, and the calendar time at virtual time 0 at these offsets.
pub(super) const NOW: usize = 2048;
pub(super) const BUDGET: usize = NOW + 8;
pub(super) const CALENDAR: usize = NOW + 16;
pub(super) const EPOCH: usize = NOW + 24;

// SAFETY: this defines read-only data, which only traced programs execute.
std::arch::global_asm!(
    ".pushsection .rodata",
    ".globl ovid_stepper_clock_gettime",
    ".hidden ovid_stepper_clock_gettime",
    "ovid_stepper_clock_gettime:",
    "2:  lea r8, [rip + 2b]",
    "    cmp edi, 7",
    "    ja 4f",
    // Clocks 2 and 3 measure CPU time.
    "    mov eax, 0b11110011",
    "    bt eax, edi",
    "    jnc 4f",
    "    dec qword ptr [r8 + {budget}]",
    "    js 4f",
    // Clocks 0 and 5 tell the calendar time.
    "    mov eax, 0b00100001",
    "    bt eax, edi",
    "    mov rax, [r8 + {now}]",
    "    movabs rdx, {boot}",
    "    jnc 3f",
    "    mov rdx, [r8 + {calendar}]",
    "    add rdx, {tick}",
    "    cmp rax, rdx",
    "    cmovb rax, rdx",
    "    mov [r8 + {calendar}], rax",
    "    mov rdx, [r8 + {epoch}]",
    "3:  add rax, rdx",
    "    xor edx, edx",
    "    mov ecx, 1000000000",
    "    div rcx",
    "    mov [rsi], rax",
    "    mov [rsi + 8], rdx",
    "    xor eax, eax",
    "    ret",
    "4:  mov eax, {call}",
    "    syscall",
    "    ret",
    // `gettimeofday`. The system call handles a null pointer and a time zone.
    ".org 2b + {gettimeofday}",
    "    mov eax, {call_gettimeofday}",
    "    test rdi, rdi",
    "    jz 5f",
    "    test rsi, rsi",
    "    jnz 5f",
    "    mov rsi, rdi",
    "    xor edi, edi",
    "    call 2b",
    "    mov r9, rax",
    "    mov rax, [rsi + 8]",
    "    xor edx, edx",
    "    mov ecx, 1000",
    "    div rcx",
    "    mov [rsi + 8], rax",
    "    mov rax, r9",
    "    ret",
    "5:  syscall",
    "    ret",
    // `time`.
    ".org 2b + {time}",
    "    mov r9, rdi",
    "    sub rsp, 16",
    "    mov rsi, rsp",
    "    xor edi, edi",
    "    call 2b",
    "    pop rax",
    "    pop rdx",
    "    test r9, r9",
    "    jz 6f",
    "    mov [r9], rax",
    "6:  ret",
    ".org 2b + {size}",
    ".popsection",
    now = const NOW - CODE,
    budget = const BUDGET - CODE,
    calendar = const CALENDAR - CODE,
    tick = const TICK_NS,
    boot = const BOOT_NS,
    epoch = const EPOCH - CODE,
    call = const libc::SYS_clock_gettime,
    call_gettimeofday = const libc::SYS_gettimeofday,
    gettimeofday = const FUNCTIONS[1].1,
    time = const FUNCTIONS[2].1,
    size = const CODE_BYTES,
);

// SAFETY: the assembly above defines the symbol and pads it to this size.
unsafe extern "C" {
    safe static ovid_stepper_clock_gettime: [u8; CODE_BYTES];
}

/// Builds a minimal ELF shared object that exports the [`FUNCTIONS`] with version `LINUX_2.6`.
pub(super) fn image() -> Vec<u8> {
    const STRINGS: &[u8] =
        b"\0linux-vdso.so.1\0LINUX_2.6\0__vdso_clock_gettime\0__vdso_gettimeofday\0__vdso_time\0";
    let (library, version) = (1, 17);
    let (dynamic, hash, symbols, versions, definitions, strings) = (256, 448, 480, 576, 592, 656);
    let mut image = vec![0; 4096];
    // Writes integers, given as (size in bytes, value), one after the other.
    let mut put = |offset: u64, fields: &[(usize, u64)]| {
        let bytes = fields.iter().flat_map(|&(size, value)| value.to_le_bytes().into_iter().take(size));
        image[offset as usize..].iter_mut().zip(bytes).for_each(|(slot, byte)| *slot = byte);
    };
    // The file header: a 64-bit little-endian shared object for x86-64 with two program headers.
    put(0, &[(8, 0x0001_0102_464c_457f), (8, 0), (2, 3), (2, 62), (4, 1), (8, 0), (8, 64), (8, 0)]);
    put(48, &[(4, 0), (2, 64), (2, 56), (2, 2), (2, 64)]);
    // PT_LOAD and PT_DYNAMIC.
    put(64, &[(4, 1), (4, 5), (8, 0), (8, 0), (8, 0), (8, 4096), (8, 4096), (8, 4096)]);
    put(120, &[(4, 2), (4, 4), (8, dynamic), (8, dynamic), (8, dynamic), (8, 160), (8, 160), (8, 8)]);
    let entries = [
        (4, hash),                  // DT_HASH
        (5, strings),               // DT_STRTAB
        (6, symbols),               // DT_SYMTAB
        (10, STRINGS.len() as u64), // DT_STRSZ
        (11, 24),                   // DT_SYMENT
        (14, library),              // DT_SONAME
        (0x6fff_fff0, versions),    // DT_VERSYM
        (0x6fff_fffc, definitions), // DT_VERDEF
        (0x6fff_fffd, 2),           // DT_VERDEFNUM
    ];
    put(dynamic, entries.map(|(tag, value)| [(8, tag), (8, value)]).as_flattened());
    // One hash bucket, whose chain has the symbols 1 to 3: global functions with version 2.
    put(hash, &[1, 4, 1, 0, 2, 3, 0].map(|word| (4, word)));
    for (index, (name, offset)) in (1..).zip(FUNCTIONS) {
        put(
            symbols + 24 * index,
            &[(4, name), (1, 0x12), (1, 0), (2, 1), (8, (CODE + offset) as u64), (8, 1)],
        );
        put(versions + 2 * index, &[(2, 2)]);
    }
    // The definitions of the library itself and of the version, each with the ELF hash of its name.
    put(definitions, &[(2, 1), (2, 1), (2, 1), (2, 1), (4, 0x0dee_bfa1), (4, 20), (4, 28), (8, library)]);
    put(definitions + 28, &[(2, 1), (2, 0), (2, 2), (2, 1), (4, 0x03ae_75f6), (4, 20), (4, 0), (8, version)]);
    image[strings as usize..][..STRINGS.len()].copy_from_slice(STRINGS);
    image[CODE..][..CODE_BYTES].copy_from_slice(&ovid_stepper_clock_gettime);
    image
}

const CODE: usize = 1024;
const CODE_BYTES: usize = 320;
/// The offset of each function's name among the strings, and that of its code.
const FUNCTIONS: [(u64, usize); 3] = [(27, 0), (48, 192), (68, 272)];
