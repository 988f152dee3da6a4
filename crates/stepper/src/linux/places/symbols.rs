//! What the name of a function says about it.

/// Leaves out what the toolchains of C, C++ and Rust link into a program. Templates and generics stay,
/// because they work on the program's data.
pub(super) fn is_own(symbol: &str) -> bool {
    let parts = ["__sanitizer", "__tsan", "__asan", "__lsan", "__ubsan", "gimli", "addr2line", "miniz_oxide"];
    let of_rust = ["rustc_demangle", "backtrace_rs", "4core3fmt", "core..fmt", "panicking", "drop_in_place"];
    let is_mangled = symbol.starts_with("_Z") || symbol.starts_with("_R");
    (is_mangled || !symbol.starts_with('_')) && !parts.iter().chain(&of_rust).any(|it| symbol.contains(it))
}

/// Whether a function is from the standard library of C++ or Rust. Those that start a thread or call a closure
/// do not count, because an optimised build has the author's code in them.
pub(super) fn is_template(symbol: &str) -> bool {
    let of_cpp =
        ["_ZSt", "_ZNSt", "_ZNKSt", "_ZNSa", "_ZN9__gnu_cxx", "_ZNK9__gnu_cxx", "_ZL", "_Znw", "_Zdl"];
    let of_rust = ["_ZN4core", "_ZN3std", "_ZN5alloc", "_ZN9hashbrown"];
    let in_impl =
        ["_$LT$core..", "_$LT$std..", "_$LT$alloc..", "_$LT$hashbrown..", "_$LT$T$u20$", "_$LT$I$u20$"];
    let is_static = symbol.starts_with("_ZL") && !symbol.contains("__gthread");
    let name = symbol.trim_start_matches("_ZN").trim_start_matches(|it: char| it.is_ascii_digit());
    (of_cpp.iter().chain(&of_rust).any(|it| symbol.starts_with(it))
        || in_impl.iter().any(|it| name.starts_with(it)))
        && !is_static
        && !["_M_run", "_M_invoke", "short_backtrace", "call_once"].iter().any(|it| symbol.contains(it))
}

/// Whether such a function may take a lock, wait, or use an atomic variable.
pub(super) fn synchronises(symbol: &str) -> bool {
    ["atomic", "lock", "mutex", "condition_variable", "condvar", "mpsc"].iter().any(|it| symbol.contains(it))
}

/// Whether a function belongs to a library that replaces others for a test, or checks their integrity.
pub(super) fn inspects_code(symbol: &str) -> bool {
    let prefixes =
        ["github.com/bytedance/mockey", "github.com/tencent/goom", "BORINGSSL_integrity_test", "FIPS_incore"];
    prefixes.iter().any(|it| symbol.starts_with(it))
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_template_is_told_from_a_function_that_only_uses_one() {
        let templates = [
            "_ZNKSt6atomicIbE4loadESt12memory_order",
            "_ZL20__gthread_mutex_lockP15pthread_mutex_t",
            "_ZN4core4sync6atomic10atomic_add17h1E",
            "_ZN69_$LT$alloc..sync..Arc$LT$T$GT$$u20$as$u20$core..ops..deref..Deref$GT$5deref17h1E",
        ];
        let authored = [
            "_ZN4PoolI3AddE6submitESt6vectorIiE",
            "_ZL4workv",
            "_ZNSt6thread11_State_implINS_8_InvokerISt5tupleIJZ4mainEUlvE_EEEEE6_M_runEv",
            "_ZN55_$LT$lab..Guard$u20$as$u20$core..ops..drop..Drop$GT$4drop17h1E",
            "main",
        ];
        assert_eq!(templates.map(super::is_template), [true; 4]);
        assert_eq!(authored.map(super::is_template), [false; 5]);
    }
}
